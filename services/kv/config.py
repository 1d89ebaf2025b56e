"""The settings of a kv process, in addition to those of all replicated services."""

from typing import Annotated, Literal

from msgspec import Meta

from cluster.service.config import ReplicatedConfig, ReplicationSection
from cluster.telemetry.config import AdminSection
from runtime.config import Retired
from services.kv.retention import Retention, RetentionMode, parse_retention
from services.kv.spec import SPEC


class KvSection(ReplicationSection, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The `[kv]` configuration section, which sets up the key-value service."""

    listen: str = SPEC.default_address("client")
    """host:port on which the etcd API is served."""
    advertise: str = ""
    """host:port at which remote clients reach `listen`, as shown in member lists. Defaults to `listen`. A wrong value
    breaks clients that discover members.
    """
    request_timeout_ms: Annotated[int, Meta(ge=100, le=600_000)] = 7000
    """The time in milliseconds after which a request without a result times out."""
    request_bytes_max: Annotated[int, Meta(ge=1024, le=8 * 1024 * 1024)] = 1536 * 1024
    """Maximum size of a write in bytes (etcd: --max-request-bytes). Large writes delay all others."""
    answer_bytes_max: Annotated[int, Meta(ge=1024 * 1024, le=2**31 - 1024 * 1024)] = 512 * 1024 * 1024
    """Maximum size of a response in bytes. A request that would exceed it is rejected before it has any effect. With a
    low value, large prefixes must be read in pages; with a high one, a single request can use the entire budget.
    """
    answer_budget_bytes: Annotated[int, Meta(ge=16 * 1024 * 1024)] = 256 * 1024 * 1024
    """Total bytes of responses that this process holds at a time, including those that clients have not read yet.
    Further responses wait. A low value serializes large reads; a high one lets concurrent reads exhaust memory.
    """
    txn_operations_max: Annotated[int, Meta(ge=1, le=10_000)] = 128
    """Maximum number of operations in a transaction (etcd: --max-txn-ops)."""
    progress_interval_ms: Annotated[int, Meta(ge=100, le=86_400_000)] = 600_000
    """Milliseconds between progress notifications to idle watchers that request them."""
    etcd_version: Annotated[str, Meta(pattern=r"^\d+\.\d+\.\d+$")] = "3.6.0"
    """The etcd version that Status and /version report. Clients use it to decide which features to use."""

    auto_compaction_mode: RetentionMode = "periodic"
    """The unit of auto_compaction_retention (etcd: --auto-compaction-mode)."""
    auto_compaction_retention: str = ""
    """Minimum history to retain (etcd: --auto-compaction-retention). periodic: hours, or a duration such as 90m;
    revision: a number of revisions. Empty or 0 keeps all history until a client compacts it, as in etcd.
    """

    quota_backend_bytes: Annotated[int, Meta(ge=0)] = 0
    """Maximum size of the records in bytes (etcd: --quota-backend-bytes). Above it, requests that add a key or a lease
    are rejected (alarm NOSPACE) until keys are deleted and their history is compacted. 0: limited only by free space.
    """

    engine: Literal["memory", "lsm", "btree", "auto"] = "auto"
    """The storage engine. lsm, btree: records are on disk, and memory holds a cache and the keys, which stay packed
    until accessed. memory: records are in memory, with a change log that each start replays. auto: the engine that
    already has the records; a new store starts in memory and moves to lsm at 1 to 2 GiB. Members may use different
    engines. The engine may be changed at any restart, for which all records must fit in memory once.
    """

    rpc_engine: Retired = None
    channelz: Retired = None

    allowed_origins: tuple[str, ...] = ()
    """Browser origins, such as https://console.example, that may use the JSON gateway; * allows all. A listed page can
    read and write all data that its visitor's browser can reach.
    """

    members: tuple[str, ...] = SPEC.default_members

    def __post_init__(self) -> None:
        super().__post_init__()
        _ = self.retention
        if self.listen.endswith(":0"):
            raise ValueError("listen needs a fixed port, not 0: clients must find it again after a restart")

    @property
    def request_timeout_s(self) -> float:
        return self.request_timeout_ms / 1000

    @property
    def election_s(self) -> float:
        return self.election_ms / 1000

    @property
    def retention(self) -> Retention | None:
        """The auto-compaction policy, or None if it is disabled. Raises ValueError."""
        return parse_retention(self.auto_compaction_mode, self.auto_compaction_retention or "0")


class KvConfig(ReplicatedConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The configuration of a kv process."""

    spec = SPEC

    node: Annotated[str, Meta(min_length=1)] = "kv-1"
    """This member's name; one of those in [kv] members."""
    data_dir: Annotated[str, Meta(min_length=1)] = "data/kv-1"
    admin: AdminSection = AdminSection("127.0.0.1:2381")
    kv: KvSection = KvSection()

    @property
    def answer_budget_bytes(self) -> int:
        return self.kv.answer_budget_bytes
