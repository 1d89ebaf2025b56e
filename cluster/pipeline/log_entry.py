"""The format of the request log, which nodes write and `orrery requests` reads.

The entry of an invalid or denied request can lack resources that only its body names.
"""

from collections.abc import Iterable
from enum import StrEnum
from hashlib import blake2b

import msgspec

from cluster.pipeline.outcomes import Outcome

LOG_PATH = "/requests"
"""The page of the admin port that returns the log."""
RECORD_S_MAX = 86_400.0


class Role(StrEnum):
    """The purpose of an operation in an application, if `orrery explore` treats it specially."""

    OTHER = ""
    POP = "pop"
    """The response has the only copy of an element."""
    MOVE = "move"
    """Moves an element to another collection, and returns it."""
    ACKNOWLEDGE = "acknowledge"
    OVERWRITE = "overwrite"
    """Replaces a value, as a cache or a status does."""
    INCREMENT = "increment"
    DELETE = "delete"
    """Deletes keys, and returns how many existed."""
    RENAME = "rename"
    PROBE = "probe"
    """Checks that a resource exists, and returns none of its data."""
    CLAIM = "claim"
    """Can claim a job, and can appear as a write although it has found none. So can SCRIPT, QUERY, UPDATE, COMMIT."""
    SCRIPT = "script"
    READ_ONLY_SCRIPT = "read-only-script"
    QUERY = "query"
    """A statement that reads rows, and can call a function that writes."""
    UPDATE = "update"
    """A statement that changes a number of rows, which the log lacks."""
    BEGIN = "begin"
    COMMIT = "commit"


class FaultHints(msgspec.Struct, kw_only=True):
    """What `orrery explore` needs to know about a request. See `FaultSupport`."""

    kinds: list[str]
    """The faults that the request could get. `#NTH` counts the matching requests that list the rule's fault here."""
    worthwhile_kinds: list[str]
    is_applied: bool
    """Whether the request succeeded on the server, whatever its client saw."""
    is_idempotent: bool
    expiry_s: float
    has_effects: bool = True
    """False for a read, and for a script or transaction that has only read."""
    is_in_transaction: bool = False
    """Whether its connection has an open transaction after it. A write then takes effect only with a later commit."""
    identity: str = ""
    """A digest of the SQL statement, script or transaction, which distinguishes requests for the same resources."""
    block_s: float | None = None
    """The timeout of a blocking read such as BLPOP, or 0 if it blocks without one. None for other requests."""
    role: Role = Role.OTHER


def identity_digest(parts: Iterable[bytes]) -> str:
    """Returns a value for `FaultHints.identity`. The order and the repetition of the parts do not matter."""
    distinct = sorted(set(parts))
    return blake2b(b"\0".join(distinct), digest_size=8).hexdigest()


class LoggedStatement(msgspec.Struct):
    """A statement without its literals and comments."""

    id: str
    """A digest of the whole statement, which does not depend on its values or its layout."""
    text: str
    """The abbreviated statement, with `?` for each value. It is empty if the operation describes the statement."""
    trace_id: str
    """The application's trace, if sqlcommenter has added a `traceparent`, or empty."""


class LogEntry(msgspec.Struct, kw_only=True):
    """One request. It contains no values, bodies or credentials, except that `message` can quote a value."""

    time: float
    """The Unix time at which the request arrived."""
    node: str
    connection: str
    """The client's `host:port`."""
    user: str
    protocol: str
    operation: str
    access: str
    """`read` or `write`."""
    resources: list[str]
    has_more_resources: bool
    outcome: Outcome
    status: int
    """The HTTP status, or 0 without one."""
    code: str
    """The protocol's name for the error, or empty."""
    denial: str
    """The missing grant, or the reason for a failed login."""
    message: str
    """The error message, if messages were being recorded."""
    duration_s: float
    trace_id: str
    ends_stream: bool = False
    """Whether this is the end of a stream or blocking call. `time` is then the time at which it started."""
    fault: str = ""
    """The injected fault as a rule names it, such as `error=SlowDown`, or empty."""
    warning: str = ""
    """A description of doubtful input that was accepted, such as an unknown field, or empty."""
    is_poll: bool = False
    """Whether the request has asked for new messages or events."""
    statement: LoggedStatement | msgspec.UnsetType = msgspec.UNSET
    """Present only for a request in a query language."""
    hints: FaultHints | msgspec.UnsetType = msgspec.UNSET
    """Present only if a reader has asked for the detail `hints`."""


class LogPage(msgspec.Struct, kw_only=True):
    """A response of LOG_PATH. Entries are numbered consecutively from 0, in the order in which they finished."""

    incarnation: str
    """A value that changes when the process restarts, and with it the numbering."""
    protocols: dict[str, list[str]]
    """The names of the node's operations, by protocol. The lists are empty in a page that has a start."""
    is_recording: bool
    """Whether the node was recording before this request."""
    first: int
    """The number of the first entry. It is above the requested one if entries have been overwritten."""
    end: int
    """The number that the log's next entry will get."""
    entries: list[msgspec.Raw]
