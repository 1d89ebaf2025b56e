"""Quick checks for users whose grants are key prefixes. They only admit calls; the slow path decides all others.

A single prefix is checked as a range, because two comparisons cost half as much as `bytes.startswith`.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache

from cluster.users.records import Grant
from services.cache.commands.table import Argv
from services.cache.dispatch.fast_path import FastPathHandler
from services.cache.dispatch.session import Session


def _single_range(prefixes: tuple[bytes, ...]) -> tuple[bytes, bytes]:
    """Returns the range [start, end) of the only prefix. The end is empty if there is no such bounded range."""
    grant = Grant("", ()).for_prefix(prefixes[0])
    end = grant.end if len(prefixes) == 1 else b""
    return grant.start, end


@lru_cache(maxsize=64)
def compile_key_check(positions: tuple[int, int, int], prefixes: tuple[bytes, ...]) -> Callable[[Argv], bool]:
    """Returns a function that tests whether every key of a call has one of the prefixes. See `Command.keys`."""
    first, last, step = positions
    stop = None if last == -1 else last + 1
    keys = slice(first, stop, step)
    start, end = _single_range(prefixes)

    def is_key_in_range(argv: Argv) -> bool:
        return len(argv) > first and start <= argv[first] < end

    def are_keys_in_range(argv: Argv) -> bool:
        for key in argv[keys]:  # noqa: SIM110 - faster than a generator
            if not start <= key < end:
                return False
        return True

    def have_keys_a_prefix(argv: Argv) -> bool:
        for key in argv[keys]:  # noqa: SIM110 - faster than a generator
            if not key.startswith(prefixes):
                return False
        return True

    if not end:
        return have_keys_a_prefix
    return is_key_in_range if first == last else are_keys_in_range


def restrict_fast_path(run: FastPathHandler, prefixes: tuple[bytes, ...]) -> FastPathHandler:
    """Returns a fast path that runs only the leading calls whose key has one of the prefixes."""
    start, end = _single_range(prefixes)

    def run_restricted(session: Session, calls: Sequence[Argv], replies: list[bytes]) -> int:
        argv = calls[0]
        name = argv[0]
        are_all_allowed = False
        try:
            for argv in calls:
                if argv[0] != name:
                    break
                has_prefix = start <= argv[1] < end if end else argv[1].startswith(prefixes)
                if not has_prefix:
                    break
            else:
                are_all_allowed = True
        except (AttributeError, IndexError, TypeError):
            pass  # The call has no key, or its key is not a string.
        if are_all_allowed:
            return run(session, calls, replies)
        count = calls.index(argv)  # `argv` is the call at which the loop has stopped.
        return run(session, calls[:count], replies) if count else 0

    return run_restricted
