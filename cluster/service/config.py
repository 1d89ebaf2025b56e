"""The settings common to all processes. A service's configuration adds its own sections."""

from collections.abc import Mapping
from typing import Annotated, ClassVar

import msgspec
from msgspec import Meta

from cluster.clock.config import ClockSection
from cluster.membership.config import MembershipSection, membership_options
from cluster.pipeline.config import RequestsSection
from cluster.pipeline.faults.config import FaultsSection
from cluster.presence.config import RegistrationSection
from cluster.service.dev_config import DevSection
from cluster.service.free_space import DiskSection
from cluster.service.members import ClusterIdentity, build_identity, parse_members
from cluster.spec import ServiceSpec
from cluster.telemetry.config import AdminSection, LogSection
from cluster.users.config import UsersSection
from net.rpc.response_budget import BYTES_MAX
from net.security.tls import TlsSection
from runtime.loopback import is_loopback
from runtime.real.shared_ports import SharedAddress

_SHARED_PORT = Meta(pattern=r"^[0-9]{1,5}=([0-9.]{7,15}:|\[[0-9a-f:]{2,39}\]:)?[0-9]{1,5}$")


class ServiceConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The sections that all services have. Each service supplies its own defaults for `node` and `admin`."""

    spec: ClassVar[ServiceSpec]

    node: Annotated[str, Meta(min_length=1)]
    """This process's name, unique in the cluster."""
    data_dir: str = ""
    """The data directory, used only by this process. Stateless services need none."""
    admin: AdminSection
    log: LogSection = LogSection()
    disk: DiskSection = DiskSection()
    membership: MembershipSection = MembershipSection()
    registration: RegistrationSection = RegistrationSection()
    tls: TlsSection = TlsSection()
    users: UsersSection = UsersSection()
    requests: RequestsSection = RequestsSection()
    faults: FaultsSection = FaultsSection()
    clock: ClockSection = ClockSection()
    dev: DevSection = DevSection()

    cut_links_file: str = ""
    """A file, written by `orrery partition`, that lists the cluster ports that this process is cut off from. For local
    clusters only. Empty disables it.
    """
    room_file: str = ""
    """A file with the number of bytes that this process may still write, which `orrery chaos` uses to simulate a full
    disk. For local clusters only. If empty or missing, only the real free space applies.
    """
    shared_ports: tuple[Annotated[str, _SHARED_PORT], ...] = ()
    """Ports that all processes of the service on this machine serve together, each as OWN=SHARED or OWN=IP:SHARED:
    clients of port SHARED are served like those of port OWN. `orrery up` sets it."""
    shared_ports_dir: str = ""
    """The private directory through which processes pass each other the sockets of `shared_ports`."""

    def __post_init__(self) -> None:
        if self.shared_ports and not self.shared_ports_dir:
            raise ValueError("shared_ports requires shared_ports_dir")
        if self.users.kv_peers and not (self.membership.keys or self.membership.keys_file):
            raise ValueError("users.kv_peers requires a cluster key: set [membership] keys_file")
        if self.dev.enabled and (self.users.kv_peers or self.tls.certificate_file):
            raise ValueError("dev.enabled cannot be combined with [users] or [tls], because it accepts any credentials")
        membership_options(self.membership, self.node)

    @property
    def shared_addresses(self) -> list[SharedAddress]:
        """The parsed `shared_ports` setting."""
        return [SharedAddress.parse(each) for each in self.shared_ports]

    @property
    def http_scheme(self) -> str:
        """The URL scheme prefix of this process's HTTP addresses."""
        return "https://" if self.tls.certificate_file else "http://"

    @property
    def answer_budget_bytes(self) -> int:
        """The maximum total bytes that the process may hold in memory for responses to clients."""
        return BYTES_MAX

    @property
    def endpoints(self) -> Mapping[str, str]:
        """The client addresses by protocol, as `host:port` or a URL. The first is the service's main endpoint."""
        endpoints: dict[str, str] = {}
        for name, port in self.spec.ports.items():
            if name != "admin" and not port.is_inner:
                endpoints |= self.endpoints_of(name)
        return endpoints

    def endpoints_of(self, port: str) -> dict[str, str]:
        """Returns the `endpoints` that one of the spec's ports serves."""
        prefixes = self.spec.endpoints if port == "client" else {port: self.spec.ports[port].scheme}
        address = self.advertised_address(port)
        return {name: prefix.replace("http://", self.http_scheme) + address for name, prefix in prefixes.items()}

    def advertised_address(self, port: str) -> str:
        """Returns the `host:port` at which clients reach one of the spec's ports."""
        section = getattr(self, self.spec.name)
        client_address: str = section.advertise or section.listen
        if port == "client":
            return client_address
        _, _, setting = self.spec.ports[port].key.partition(".")
        host, _, _ = client_address.rpartition(":")
        _, _, number = getattr(section, setting).rpartition(":")
        return f"{host}:{number}"

    @property
    def peer_address(self) -> str:
        """The `host:port` at which other members reach this process; empty for a service without members."""
        return ""


class ReplicationSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The settings that every replicated service has in its own section."""

    peer_listen: str = ""
    """host:port for connections from other members, which must authenticate with a [membership] key. Defaults to this
    node's address in `members`. Without keys it must be a loopback address.
    """
    members: tuple[str, ...]
    """All members, including this node, as name=host:port of their peer ports. The list must be the same on every
    member: different lists at the first start create incompatible clusters.
    """
    member_id: Annotated[str, Meta(pattern="^[0-9a-f]{0,16}$")] = ""
    """The ID under which this node was added to a running service; `members` then lists this node and some running
    members. Empty for the initial members. Changing it makes the data directory unusable.
    """
    added_members: tuple[Annotated[str, Meta(pattern="^[^=]+=[0-9a-f]{1,16}@.+$")], ...] = ()
    """Members that were added to the running service, as name=id@host:port. A node uses its own entry in place of
    `member_id` and of an entry in `members`, so all nodes can share one configuration, as pods of a StatefulSet do. If
    there is any entry, an initial member without data waits for the others' data and never forms a new cluster."""
    cluster_token: Annotated[str, Meta(min_length=1)] = "orrery"  # noqa: S105  # no secret
    """Distinguishes clusters. IDs are derived from it, and a member rejects peers and data directories with another
    token. Changing it makes the data directory unusable.
    """
    tick_ms: Annotated[int, Meta(ge=10, le=5000)] = 100
    """Milliseconds between heartbeats. Above a tenth of election_ms, a lost message can trigger an election."""
    election_ms: Annotated[int, Meta(ge=100, le=60000)] = 1000
    """Milliseconds without a leader before an election starts. Below five ticks, a busy machine has repeated elections;
    each extra second adds a second of downtime after a leader failure.
    """
    snapshot_log_bytes: Annotated[int, Meta(ge=1024 * 1024)] = 64 * 1024 * 1024
    """Bytes of log after which a snapshot is taken and the log is compacted, unless the entry count or apply time
    triggers it earlier. Small values increase disk writes; large values make restarts slower.
    """
    snapshot_trailing_entries: Annotated[int, Meta(ge=0)] = 5000
    """The number of log entries kept after a snapshot, so that a lagging member can catch up from the log."""

    def __post_init__(self) -> None:
        parse_members(self.cluster_token, self.members)
        if self.election_ms < 5 * self.tick_ms:
            raise ValueError(f"election_ms ({self.election_ms}) must be at least five times tick_ms ({self.tick_ms})")


class ReplicatedConfig(ServiceConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The configuration of a replicated service."""

    data_dir: Annotated[str, Meta(min_length=1)]
    """The data directory, used only by this member. Losing it loses this replica."""

    def __post_init__(self) -> None:
        super().__post_init__()
        listen = self.replication.peer_listen or self.identity().member.peer_address
        has_keys = self.membership.keys or self.membership.keys_file
        if not has_keys and not is_loopback(listen.rpartition(":")[0]):
            raise ValueError(
                f"the peer port {listen} can be reached from other machines, and without a key any host could"
                " destroy all data: create a key with `orrery make-key FILE`, copy the file to all members, and set"
                " [membership] keys_file (ORRERY_MEMBERSHIP__KEYS_FILE)"
            )

    @property
    def added_member_id(self) -> int:
        """This member's ID if it was added to a running cluster; 0 for an initial member."""
        entry_id, _ = self._added_member_entry
        hex_id = self.replication.member_id or entry_id or "0"
        return int(hex_id, 16)

    @property
    def _added_member_entry(self) -> tuple[str, str]:
        """This node's ID and peer address in `added_members`; empty strings if it has no entry."""
        for entry in self.replication.added_members:
            name, _, id_and_address = entry.partition("=")
            if name == self.node:
                member_id, _, address = id_and_address.partition("@")
                return member_id, address
        return "", ""

    @property
    def peer_address(self) -> str:
        return self.identity().member.peer_address

    def identity(self) -> ClusterIdentity:
        """Returns the identity of this member and the configured members. Raises ValueError."""
        members = self.replication.members
        _, address = self._added_member_entry
        if address:
            others = [entry for entry in members if entry.partition("=")[0] != self.node]
            members = (*others, f"{self.node}={address}")
        return build_identity(self.replication.cluster_token, self.node, members, self.added_member_id)

    @property
    def replication(self) -> ReplicationSection:
        """The service's `ReplicationSection`, which lists the members."""
        sections = (getattr(self, name) for name in self.__struct_fields__)
        return next(section for section in sections if isinstance(section, ReplicationSection))
