"""Memoization with a memory limit, for functions whose arguments come from requests or stored user data.

`functools.lru_cache` limits only the number of entries, so large arguments or results can exhaust memory. An `LruCache`
limits their size, but a hit costs a Python call. `memoize` returns an `lru_cache` and does its accounting on misses.
"""

import gc
import re
import sys
from collections.abc import Callable
from enum import Enum
from functools import lru_cache, wraps
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING, Any, AnyStr, Generic, TypeVar, cast

if TYPE_CHECKING:
    from functools import _lru_cache_wrapper

ResultT = TypeVar("ResultT")

DEFAULT_BYTES_MAX = 16 << 20
SHORT_PATTERN_LENGTH_MAX = 1024
"""The length of the longest pattern that may stay in the 512-entry cache of the `re` module."""


def memoize(
    entries_max: int, bytes_max: int = DEFAULT_BYTES_MAX, weigh: Callable[..., int] | None = None
) -> "Callable[[Callable[..., ResultT]], _lru_cache_wrapper[ResultT]]":
    """Returns a decorator like `lru_cache(entries_max)` that retains at most `bytes_max` and the newest entry.

    Half of `bytes_max` is for entries that are small enough for `entries_max` to limit them. Larger entries share the
    other half, and the whole cache is cleared when they exceed it.

    `weigh` receives the function's arguments and estimates the bytes of the arguments and the result. Without it,
    `retained_bytes` measures them, which costs about a microsecond per object on each miss.
    """
    large_bytes_max = bytes_max // 2
    small_entry_bytes_max = large_bytes_max // entries_max

    def decorate(function: Callable[..., ResultT]) -> "_lru_cache_wrapper[ResultT]":
        large_bytes = 0  # An upper bound: `lru_cache` does not report evictions.

        @wraps(function)
        def compute(*arguments: Any, **keywords: Any) -> ResultT:
            nonlocal large_bytes
            result = function(*arguments, **keywords)
            size = weigh(*arguments, **keywords) if weigh else retained_bytes(result, *arguments, *keywords.values())
            added_bytes = size if size > small_entry_bytes_max else 0
            large_bytes += added_bytes
            if large_bytes > large_bytes_max:
                cached.cache_clear()
                large_bytes = added_bytes
            return result

        cached = lru_cache(entries_max)(compute)
        cached.__wrapped__ = function
        return cached

    return decorate


def retained_bytes(*roots: object) -> int:
    """Returns the size of the objects reachable from `roots`, without classes, modules, enum members and code."""
    seen: set[int] = set()
    pending = list(roots)
    total = 0
    while pending:
        item = pending.pop()
        if id(item) in seen:
            continue
        seen.add(id(item))
        if type(item) is str or type(item) is bytes:
            total += item.__sizeof__()
        elif not isinstance(item, (type, ModuleType, Enum)):
            total += sys.getsizeof(item)
            if isinstance(item, FunctionType):
                pending += (item.__closure__, item.__defaults__)
            elif isinstance(item, dict):  # The garbage collector does not report string keys.
                pending += (*item, *item.values())
            else:
                pending += gc.get_referents(item)
    return total


def compile_user_pattern(pattern: AnyStr, flags: int = 0) -> re.Pattern[AnyStr]:
    """Compiles a regular expression built from user input, and keeps a long one out of the `re` module's cache."""
    compiled = re.compile(pattern, flags)
    if len(pattern) > SHORT_PATTERN_LENGTH_MAX:
        re.purge()  # There is no public way to bypass the cache or to remove one entry.
    return compiled


class unlocked_property(Generic[ResultT]):  # noqa: N801 - a decorator, like `cached_property`
    """A `cached_property` for classes that threads use. Concurrent callers may each compute the value.

    Before Python 3.12, `cached_property` has one lock for all instances, so a thread could block the event loop.
    """

    def __init__(self, compute: Callable[[Any], ResultT]) -> None:
        self._compute = compute
        self.__doc__ = compute.__doc__

    def __get__(self, instance: Any, owner: type | None = None) -> ResultT:
        if instance is None:
            return cast("ResultT", self)
        value = instance.__dict__[self._compute.__name__] = self._compute(instance)
        return value
