"""Recognizes an injected error, or the transport error that a fault causes, in exceptions and in a command's output."""

import re

from cluster.deployment.catalog import SERVICES
from cluster.pipeline.faults.rule import DELAY_KINDS, DUPLICATE, SILENCE, STALE
from cluster.pipeline.log_entry import LogEntry
from orrery.explore.observation import ErrorText

DISTINCTIVE_CODE_CHARACTERS_MIN = 9
DISTINCTIVE_MESSAGE_CHARACTERS_MIN = 16

_SLOW_KINDS = frozenset({*DELAY_KINDS, SILENCE})
"""The faults that a client reports as a timeout."""
_TRANSPORT_NAME = (
    r"Connection(?:Closed|Reset|Aborted|Refused|Lost|Failed|Interrupted|Error|Exception|Failure)|BrokenPipe"
    r"|(?:Server|Remote)Disconnected|IncompleteRead|ResponseStreamingError|ChunkedEncodingError|ClientPayloadError"
    r"|RemoteProtocolError|Network(?:Error|Exception)|SocketException|SocketClosed|NoHttpResponseException"
    r"|EndOfStream|BrokenResourceError|StreamClosedError|ResponseNeverReceived"
    r"|MaxRetriesPerRequestError|Client(?:Closed|Offline)Error|DisconnectsClientError"
)
_TRANSPORT_TYPE = re.compile(rf"{_TRANSPORT_NAME}|^(?:EOFError|SSLEOFError|ClientOSError|HTTPClientError)$")
_TRANSPORT_TEXT = re.compile(
    rf"{_TRANSPORT_NAME}|\b(?:EOF|ECONNRESET|EPIPE|UND_ERR_SOCKET|_TRANSPORT)\b|code = Unavailable"
    r"|\bUNAVAILABLE:|StatusCode\.UNAVAILABLE|\b(?:url\.Error|net\.OpError)\{"
    r"|TypeError: fetch failed|\berror: 'fetch failed'"
    r"|(?i:connection (?:was |is |has been )?(?:closed|reset|aborted|lost|broken)|closed (?:the |idle )?connection"
    r"|broken pipe|socket hang up|socket closed|other side closed|server disconnected"
    r"|empty reply from server|aborted due to connection close|stream isn't writeable)"
)
_TIMEOUT_TYPE = re.compile(r"Timeout|TimedOut|DeadlineExceeded|^(?:timeout|Empty)$")
_TIMEOUT_TEXT = re.compile(r"Timeout(?:Error|Exception)|TIMED_?OUT|(?i:timed out|i/o timeout|deadline[ _]?exceeded)")
_SERVER_ERROR = re.compile(
    r"(?i:status|response|http)[^\n0-9]{0,16}\b50[0234]\b|\b50[0234] = [^\n]{0,16}(?i:response)"
    r'|, got 50[0234] "[A-Z]'  # supertest
)
_EXTERNAL_SERVERS = {protocol: spec.external for spec in SERVICES.values() for protocol in spec.endpoints}
_NOT_ALPHANUMERIC = re.compile(r"[^a-z0-9\n]")


def is_caused_by_fault(error: ErrorText, kind: str, faulted: LogEntry | None) -> bool:
    """Returns whether an exception is the injected error, or a client's report of the failed request."""
    if kind in (DUPLICATE, STALE):  # The client gets a successful response.
        return False
    if any(_TRANSPORT_TYPE.search(name) for name in error.types):
        return True
    # After another fault, a timeout is the test's way to say that a result never came.
    if kind in _SLOW_KINDS and any(_TIMEOUT_TYPE.search(name) for name in error.types):
        return True
    if "DID NOT RAISE" in error.message:  # The message names the expected type.
        return False
    return mentions_fault(f"{error.types[0]}: {error.message}", kind, faulted)


def mentions_fault(text: str, kind: str, faulted: LogEntry | None) -> bool:
    """Returns whether a text has the injected error, a transport error, or a server error of the application."""
    if kind in (DUPLICATE, STALE):
        return False
    if _TRANSPORT_TEXT.search(text) or _SERVER_ERROR.search(text):
        return True
    server = None if faulted is None else _EXTERNAL_SERVERS.get(faulted.protocol)
    if server is not None and re.search(server.failure_pattern, text):
        return True
    if kind in _SLOW_KINDS:
        return _TIMEOUT_TEXT.search(text) is not None
    if faulted is None or not kind.startswith(("error", "partial", "compacted", "rebalance")):
        return False
    _, _, injected_code = faulted.fault.partition("=")
    return mentions_error_of(text, faulted) or _mentions_code(text, injected_code)


def mentions_error_of(text: str, entry: LogEntry) -> bool:
    """Returns whether a text has the code, the message or the status of a request's error."""
    if _mentions_code(text, entry.code):
        return True
    server = _EXTERNAL_SERVERS.get(entry.protocol)
    known_message = None if server is None else server.error_messages.get(entry.code)
    # Redis clients remove the code from the start of the message.
    message = known_message or entry.message.removeprefix(entry.code).strip()
    if len(message) >= DISTINCTIVE_MESSAGE_CHARACTERS_MIN and message in text:
        return True
    # A short message counts only as the complete text of an exception.
    if message and re.search(rf"(?:Error|Exception): {re.escape(message)}$", text, re.MULTILINE):
        return True
    return entry.status >= 400 and f"({entry.status})" in text  # The response to HEAD has no code.


def _mentions_code(text: str, code: str) -> bool:
    """Finds a code as a word. A long one may also be in another style, as in `NotEnoughReplicasError`."""
    if not code:
        return False
    letters = _NOT_ALPHANUMERIC.sub("", code.lower())
    if len(letters) >= DISTINCTIVE_CODE_CHARACTERS_MIN:
        return letters in _NOT_ALPHANUMERIC.sub("", text.lower())
    return not code.isdecimal() and re.search(rf"\b{re.escape(code)}\b", text) is not None
