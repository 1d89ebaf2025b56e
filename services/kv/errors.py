"""kv's errors: etcd's status codes and messages, which its clients match verbatim.

Source: etcd's public error list (api/v3rpc/rpctypes/error.go of etcd 3.4 to 3.7).
"""

from dataclasses import dataclass

from grpc import StatusCode


@dataclass(frozen=True, slots=True)
class EtcdError:
    """The status code and message of a rejected request. It is a value, so that it can be a command's result."""

    code: StatusCode
    message: str


class RequestRejected(Exception):
    """The exception that carries an `EtcdError` to the handler that responds to the client."""

    def __init__(self, refusal: EtcdError) -> None:
        super().__init__(refusal.message)
        self.refusal = refusal


EMPTY_KEY = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: key is not provided")
KEY_NOT_FOUND = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: key not found")
VALUE_PROVIDED = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: value is provided")
LEASE_PROVIDED = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: lease is provided")
TOO_MANY_OPERATIONS = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: too many operations in txn request")
DUPLICATE_KEY = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request")
INVALID_SORT_OPTION = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: invalid sort option")
REQUEST_TOO_LARGE = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: request is too large")
ANSWER_TOO_LARGE = EtcdError(
    StatusCode.RESOURCE_EXHAUSTED, "etcdserver: response is too large: ask for fewer keys, or with a limit"
)
COMPACTED = EtcdError(StatusCode.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
FUTURE_REVISION = EtcdError(StatusCode.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
LEASE_NOT_FOUND = EtcdError(StatusCode.NOT_FOUND, "etcdserver: requested lease not found")
LEASE_EXISTS = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: lease already exists")
LEASE_TTL_TOO_LARGE = EtcdError(StatusCode.OUT_OF_RANGE, "etcdserver: too large lease TTL")
NO_SPACE = EtcdError(StatusCode.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
TOO_MANY_REQUESTS = EtcdError(StatusCode.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
NO_LEADER = EtcdError(StatusCode.UNAVAILABLE, "etcdserver: no leader")
NOT_LEADER = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: not leader")
TIMED_OUT = EtcdError(StatusCode.UNAVAILABLE, "etcdserver: request timed out")
TIMED_OUT_BY_LEADER_FAILURE = EtcdError(
    StatusCode.UNAVAILABLE, "etcdserver: request timed out, possibly due to previous leader failure"
)
TIMED_OUT_BY_LOST_CONNECTION = EtcdError(
    StatusCode.UNAVAILABLE, "etcdserver: request timed out, possibly due to connection lost"
)
LEADER_CHANGED = EtcdError(StatusCode.UNAVAILABLE, "etcdserver: leader changed")
NOT_MOVED = EtcdError(
    StatusCode.UNAVAILABLE, "orrery: this member is starting, or older registry processes still use the user keyspace"
)
STOPPED = EtcdError(StatusCode.UNAVAILABLE, "etcdserver: server stopped")
ROLLED_BACK = EtcdError(StatusCode.ABORTED, "orrery: the cluster was restored from a snapshot")
TOO_MANY_WATCHERS = EtcdError(StatusCode.RESOURCE_EXHAUSTED, "etcdserver: too many watchers on one stream")
MALFORMED_COMMAND = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: malformed command")
ALARM_NOT_SUPPORTED = EtcdError(
    StatusCode.UNIMPLEMENTED, "etcdserver: alarms are raised and cleared automatically; they cannot be raised manually"
)
INVALID_ALARM_ACTION = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: unknown alarm action")
BAD_LEADER_TRANSFEREE = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: bad leader transferee")
NOT_SUPPORTED = EtcdError(StatusCode.UNIMPLEMENTED, "etcdserver: not supported by this server")
MEMBER_NOT_FOUND = EtcdError(StatusCode.NOT_FOUND, "etcdserver: member not found")
MEMBER_EXISTS = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: member ID already exist")
PEER_URL_EXISTS = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: Peer URLs already exists")
BAD_MEMBER_URLS = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid")
NOT_ENOUGH_STARTED = EtcdError(
    StatusCode.FAILED_PRECONDITION, "etcdserver: re-configuration failed due to not enough started members"
)
UNHEALTHY = EtcdError(StatusCode.UNAVAILABLE, "etcdserver: unhealthy cluster")
TOO_MANY_LEARNERS = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: too many learner members in cluster")
NOT_A_LEARNER = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: can only promote a learner member")
LEARNER_NOT_READY = EtcdError(
    StatusCode.FAILED_PRECONDITION, "etcdserver: can only promote a learner member which is in sync with leader"
)
AUTH_NOT_ENABLED = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
AUTH_NOT_SUPPORTED = EtcdError(
    StatusCode.UNIMPLEMENTED,
    "etcdserver: authentication cannot be enabled here; run `orrery down` and `orrery up --users`, or set "
    "users.kv_peers in every process",
)
ROOT_NOT_FOUND = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: root user does not exist")
USER_EMPTY = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty")
USER_NOT_FOUND = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: user name not found")
ROLE_EMPTY = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: role name is empty")
ROLE_NOT_FOUND = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: role name not found")
ROOT_ROLE_MISSING = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: root user does not have root role")
USER_EXISTS = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: user name already exists")
ROLE_EXISTS = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: role name already exists")
ROLE_NOT_GRANTED = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: role is not granted to the user")
PERMISSION_NOT_GRANTED = EtcdError(StatusCode.FAILED_PRECONDITION, "etcdserver: permission is not granted to the role")
PERMISSION_NOT_GIVEN = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: permission not given")
PERMISSION_DENIED = EtcdError(StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")
AUTH_FAILED = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password")
INVALID_AUTH_TOKEN = EtcdError(StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token")
INVALID_AUTH_MANAGEMENT = EtcdError(StatusCode.INVALID_ARGUMENT, "etcdserver: invalid auth management")
NOT_ELECTED = EtcdError(StatusCode.UNKNOWN, "election: not leader")
NO_LEADER_ELECTED = EtcdError(StatusCode.UNKNOWN, "election: no leader")
LEADER_NOT_GIVEN = EtcdError(StatusCode.UNKNOWN, '"leader" field must be provided')
