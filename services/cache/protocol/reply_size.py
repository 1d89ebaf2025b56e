"""Limits the replies that can repeat stored data, and so be far larger than both the request and the keys.

Replies that contain each stored element at most once, such as LRANGE's, have no limit.

Above the limit, a command fails without effect. EXEC runs all its commands, but returns an error in place of each
further string or collection. Once the replicated form of its writes exceeds the limit, each further command that is not
read-only fails, and the earlier writes remain.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final, TypeVar

from services.cache.dispatch.session import Session
from services.cache.protocol.reply import CommandError

ElementT = TypeVar("ElementT")

ELEMENT_BYTES: Final = 64
"""The estimated memory of one element of a reply or a Lua table, excluding the bytes of a string."""
LIMIT_BYTES_MIN = 512 << 20
"""A higher `proto-max-bulk-len` raises the limit. A lower one restricts only requests, as in Redis."""
REPLY_TOO_LARGE: Final = "ERR reply exceeds maximum allowed size (proto-max-bulk-len)"
REPLY_DISCARDED: Final = "ERR the command was executed, but the transaction's replies exceed proto-max-bulk-len"
_UNLIMITED: Final = 1 << 62


def estimate_bytes(reply: Any) -> int:
    """Estimates the bytes of memory that a reply occupies once it is encoded or converted to Lua values."""
    if isinstance(reply, (bytes, str, bytearray)):
        return ELEMENT_BYTES + len(reply)
    if isinstance(reply, (list, tuple)):
        # Strings are measured inline, to avoid a call per element.
        sizes = [len(element) if type(element) is bytes else estimate_bytes(element) for element in reply]
        return ELEMENT_BYTES * len(reply) + sum(sizes)
    if isinstance(reply, CommandError):
        return ELEMENT_BYTES + len(str(reply))
    if isinstance(reply, Mapping):
        return estimate_bytes([*reply, *reply.values()])
    return ELEMENT_BYTES


def reply_bytes_max(session: Session) -> int:
    """Returns a session's limit. Replicated writes (session 0) have none, because the primary has accepted them."""
    if not session.id:
        return _UNLIMITED
    return max(session.node.settings.get_int("proto-max-bulk-len"), LIMIT_BYTES_MIN)


def collect_reply(session: Session, elements: Iterable[ElementT]) -> list[ElementT]:
    """Returns the elements as a list. Raises CommandError as soon as those before the last exceed the limit.

    The last element is not measured, so a single value of any size can be read. A write must call this function before
    it changes anything, because a command that fails is not replicated.
    """
    collected: list[ElementT] = []
    bytes_left = reply_bytes_max(session)
    previous: object = b""
    for element in elements:
        if type(previous) is bytes:
            bytes_left -= ELEMENT_BYTES + len(previous)
        else:
            bytes_left -= ELEMENT_BYTES if previous is None else estimate_bytes(previous)
        if bytes_left < 0:
            raise CommandError(REPLY_TOO_LARGE)
        collected.append(element)
        previous = element
    return collected
