"""Request validation. Each function raises a LockRequestError that describes the problem."""

from cluster.pb.orrery.lock.v1.lock_pb2 import Acquire, Open, Proclaim, Release
from services.lock import limits
from services.lock.limits import invalid_argument
from services.lock.queue import PERMITS_MAX
from services.lock.records import VALUE_PREFIX, EntryRecord, check_name

ID_MAX = (1 << 63) - 1


def check_open_request(request: Open) -> None:
    """Validates the request that opens a session."""
    if request.session_id < 0:
        raise invalid_argument("session_id is negative")
    if request.session_id:
        return
    if not limits.TTL_S_MIN <= request.ttl_s <= limits.TTL_S_MAX:
        raise invalid_argument(f"ttl_s is {request.ttl_s}; it must be from {limits.TTL_S_MIN} to {limits.TTL_S_MAX}")
    if request.lock_delay_s > limits.LOCK_DELAY_S_MAX:
        raise invalid_argument(f"lock_delay_s is {request.lock_delay_s}; at most {limits.LOCK_DELAY_S_MAX}")
    check_text("owner", request.owner, limits.OWNER_BYTES_MAX)


def parse_acquire(request: Acquire, owner: str) -> EntryRecord | None:
    """Validates an acquire request. Returns its `EntryRecord` with empty `holds`, or None for an election."""
    check_name(request.name)
    _check_hold_id(request.hold_id)
    if request.HasField("wait_ms_max") and request.wait_ms_max > limits.WAIT_MS_MAX:
        raise invalid_argument(
            f"wait_ms_max is {request.wait_ms_max}; at most {limits.WAIT_MS_MAX}, or absent for no limit"
        )
    if request.hold_ms_max > limits.HOLD_MS_MAX:
        raise invalid_argument(f"hold_ms_max is {request.hold_ms_max}; at most {limits.HOLD_MS_MAX}, or 0 for no limit")
    if request.held_token < 0:
        raise invalid_argument("held_token is negative")
    mode = request.WhichOneof("mode")
    if mode == "exclusive" or mode == "shared":
        return EntryRecord(mode, (), owner)
    if mode == "semaphore":
        permits = request.semaphore.permits or 1
        limit = request.semaphore.limit
        if not 1 <= limit <= PERMITS_MAX:
            raise invalid_argument(f"the semaphore's limit is {limit}; it must be from 1 to {PERMITS_MAX}")
        if permits > limit:
            raise invalid_argument(f"{permits} permits exceed the limit of {limit} of the semaphore")
        return EntryRecord("semaphore", (), owner, permits, limit)
    if mode == "campaign":
        _check_value(request.campaign.value)
        if request.hold_ms_max:
            raise invalid_argument("hold_ms_max does not apply to elections: a leader resigns instead")
        return None
    raise invalid_argument("mode is missing: exclusive, shared, semaphore or campaign")


def check_release(request: Release) -> None:
    """Validates the lock name, hold ID and fencing token of a release request."""
    check_name(request.name)
    _check_hold_id(request.hold_id)
    if request.token < 0:
        raise invalid_argument("token is negative")


def check_proclaim(request: Proclaim) -> None:
    """Validates a Proclaim request, which changes the value that an election's leader publishes."""
    check_name(request.name)
    _check_value(request.value)


def check_text(field: str, text: str, bytes_max: int, *, needed: bool = False) -> None:
    """Validates a human-readable text field."""
    if needed and not text.strip():
        raise invalid_argument(f"{field} is empty")
    if len(text.encode("utf-8", "surrogatepass")) > bytes_max:
        raise invalid_argument(f"{field} is longer than {bytes_max} bytes")
    if not text.isprintable():
        raise invalid_argument(f"{field} contains characters that cannot be printed")


def _check_hold_id(hold_id: int) -> None:
    if not 1 <= hold_id <= ID_MAX:
        raise invalid_argument(f"hold_id is {hold_id}; it must be from 1 to {ID_MAX}")


def _check_value(value: bytes) -> None:
    if len(value) > limits.CAMPAIGN_VALUE_BYTES_MAX:
        raise invalid_argument(f"the value is longer than {limits.CAMPAIGN_VALUE_BYTES_MAX} bytes")
    if value.startswith(VALUE_PREFIX):
        raise invalid_argument(f"the value begins with {VALUE_PREFIX.decode()!r}, which marks locks")
