"""Observes the methods of classes that a test may also patch, without changing what the test sees.

An observer's exceptions are ignored. A mock stays in place, and so does a patch that the test applies later.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import wraps
from types import FrameType, FunctionType, MethodDescriptorType
from typing import Any
from weakref import WeakKeyDictionary

_retired: WeakKeyDictionary[Any, Any] = WeakKeyDictionary()
"""The replacements that no longer observe, each with the class's former attribute, or None if that was inherited.

A test that has patched over a replacement puts it back in its teardown.
"""


def find_class(module: str, name: str) -> Any:
    """Returns a class of a module that the application has imported, or None."""
    with suppress(Exception):
        return vars(sys.modules[module])[name]
    return None


def observe_calls(
    owner: Any, name: str, before: Callable[..., object] | None = None, after: Callable[..., object] | None = None
) -> AbstractContextManager[None]:
    """Calls `before` with each call's arguments, and `after` with its first argument and its result.

    This adds a frame to the stack, so the method must not lead to code that looks for its caller.
    """

    def wrap(method: Any) -> Any:
        @wraps(method)
        def observe_and_call(*arguments: Any, **options: Any) -> Any:
            __tracebackhide__ = True
            if before is not None and observe_and_call not in _retired:
                with suppress(Exception):
                    before(*arguments, **options)
            result = method(*arguments, **options)
            if after is not None and observe_and_call not in _retired:
                with suppress(Exception):
                    after(arguments[0], result)
            return result

        return observe_and_call

    return _replace(owner, name, wrap)


def observe_lookups(owner: Any, name: str, observe: Callable[[Any, FrameType], object]) -> AbstractContextManager[None]:
    """Calls `observe` with the instance and the frame that looks up the method. The call itself is unchanged."""
    return _replace(owner, name, lambda method: _ObservedLookup(method, observe))


class _ObservedLookup:
    def __init__(self, method: Any, observe: Callable[[Any, FrameType], object]) -> None:
        self._method = method
        self._observe = observe

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        if instance is not None and self not in _retired:
            with suppress(Exception):
                self._observe(instance, sys._getframe(1))
        return self._method.__get__(instance, owner)


@contextmanager
def _replace(owner: Any, name: str, wrap: Callable[[Any], Any]) -> Iterator[None]:
    """Replaces a method. Does nothing if `owner` is not a class, or lacks an ordinary method of that name."""
    method = None
    if issubclass(type(owner), type):
        _restore(owner, name)
        method = next((vars(base)[name] for base in owner.__mro__ if name in vars(base)), None)
    is_ordinary_method = type(method) in (FunctionType, MethodDescriptorType)
    if not is_ordinary_method or hasattr(method, "mock"):  # `autospec` creates a function with this attribute.
        yield
        return
    former = vars(owner).get(name)
    replacement = wrap(method)
    with suppress(TypeError):  # A native class is immutable.
        setattr(owner, name, replacement)
    try:
        yield
    finally:
        _retired[replacement] = former
        _restore(owner, name)


def _restore(owner: type, name: str) -> None:
    """Removes a retired replacement, if that is the class's attribute."""
    current = vars(owner).get(name)
    if type(current) in (FunctionType, _ObservedLookup) and current in _retired:
        if _retired[current] is None:
            delattr(owner, name)
        else:
            setattr(owner, name, _retired[current])
