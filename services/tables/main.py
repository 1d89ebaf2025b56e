"""Assembles a process of the tables service: one Raft group, the catalog's APIs, and the deletion of purged tables."""

from functools import partial

from cluster.clients.objects import Credentials, S3Client
from cluster.jobs import spawn_job
from cluster.pb.orrery.tables.v1 import mirrors_pb2, tables_pb2
from cluster.replica.state import LocalReplicatedState, StateReplica
from cluster.service import Process
from cluster.service.replicated import ReplicatedService
from net.bearer import as_internal
from net.http import ClientLimits, HttpClient, HttpLimits, parse_url, with_origin_check
from net.security.tls import TlsNet
from runtime.tasks import TaskScope
from services.tables.api.admin import TablesApi
from services.tables.api.mirrors import MirrorsApi
from services.tables.api.operations import Operations
from services.tables.api.rest import RestApi
from services.tables.catalog import Catalog
from services.tables.client.connection import Connection
from services.tables.config import TablesConfig
from services.tables.files import S3FileStore
from services.tables.metadata.documents import REQUEST_BYTES_MAX
from services.tables.metrics import CatalogMetrics
from services.tables.mirror.definition import DECLARED_UNITS_FEATURE
from services.tables.mirror.supervisor import MirrorSupervisor
from services.tables.permissions import PERMISSIONS
from services.tables.purger import purge_directories
from services.tables.state import CatalogState
from services.tables.warehouse import BUCKETS_PROPERTY, Warehouse

GROUP = 1
REST_LIMITS = HttpLimits(body_bytes_max=2 * REQUEST_BYTES_MAX, idle_s_max=300.0)
"""Bodies somewhat over the API's limit are read, so that their senders receive an Iceberg error."""
S3_LIMITS = ClientLimits(connect_s_max=2.0, reply_s_max=10.0)


class TablesService(ReplicatedService[TablesConfig]):
    """The Iceberg REST catalog."""

    name = "tables"
    features = (DECLARED_UNITS_FEATURE,)
    established_features = ("extended-mirror-decoding",)
    permissions = PERMISSIONS

    def __init__(self, process: Process, config: TablesConfig) -> None:
        super().__init__(process, config)
        self._port = process.grpc_port(config.tables.listen, [tables_pb2.DESCRIPTOR, mirrors_pb2.DESCRIPTOR])
        self._metrics = CatalogMetrics(process.metrics, process.pipeline.protocol("iceberg"))
        net = process.runtime.net
        if process.tls is not None:
            net = TlsNet(net, process.tls, certificates_required=False, protocol="http/1.1")
        self._http = HttpClient(as_internal(net), S3_LIMITS)

    async def open(self) -> None:
        await super().open()
        process = self.process
        section = self.config.tables
        clock = self.process.runtime.clock
        state = await self.replicate(GROUP, CatalogState(), name="Catalog")
        assert isinstance(state, LocalReplicatedState), "every member has a replica"
        shard: StateReplica[CatalogState] = state.shards[0]
        self.replica = shard.replica
        self.machine = shard.machine
        self.catalog = Catalog(
            state,
            self._file_store(),
            Warehouse(section.warehouse_buckets, section.external_locations),
            clock,
            process.runtime.random,
            purge_delay_s=section.purge_delay_s,
            reject_reason=lambda: self.full_disks.reject_reason,
        )
        TablesApi(self.catalog).register(self._port.server)
        self._access = process.users.access if process.users is not None else None
        mirrors = MirrorsApi(self.catalog, self._access, process.runtime.random, self.feature_gate.is_supported)
        mirrors.register(self._port.server)
        operations = Operations(self.catalog, self._client_defaults(), process.budget)
        rest = RestApi(process.pipeline, self.catalog, operations)
        process.http_port(process.net, section.iceberg_listen, rest, REST_LIMITS, handler=with_origin_check(rest, ()))
        self._metrics.namespaces.set_function(lambda: len(self.machine.state.namespaces))
        self._metrics.entries.set_function(self._entry_count)
        self._metrics.purges.set_function(lambda: len(self.machine.state.purges))
        self._metrics.mirror_lag.set_function(
            lambda: sum(status.lag for _, status in self.machine.state.mirrors.values())
        )
        self._metrics.maintenance_errors.set_function(
            lambda: sum(bool(status.maintenance_error) for _, status in self.machine.state.mirrors.values())
        )
        for name in ("starting", "running", "retrying", "failed"):
            self._metrics.mirrors.labels(name).set_function(partial(self._count_mirrors, name))

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        spawn_job(scope, "table purge", partial(purge_directories, self.catalog, self._due_purges))
        if self.process.runtime.worker is not None:  # The simulator cannot start processes.
            mirrors = MirrorSupervisor(
                self.catalog, self._leader_state, self._worker_connection, self._access, self.config.tables
            )
            spawn_job(scope, "mirrors", mirrors.run)

    async def close(self) -> None:
        self._http.close()
        await super().close()

    def _file_store(self) -> S3FileStore:
        aws = self.config.aws
        runtime = self.process.runtime
        credentials = Credentials(aws.root_access_key, aws.root_secret_key) if aws.root_secret_key else None
        # The network of the HTTP client adds TLS, so the scheme is always http.
        urls = [parse_url(f"http://{address}") for address in self.config.tables.objects]
        clients = [S3Client(self._http, url, credentials, runtime.clock, attempts_max=1) for url in urls]
        return S3FileStore(clients, first=runtime.random.integer(0, len(clients)))

    def _client_defaults(self) -> dict[str, str]:
        """Returns the properties with which clients reach the object store. Clients bring their own credentials."""
        section = self.config.tables
        return {
            "s3.endpoint": section.client_s3_endpoint or self.config.http_scheme + section.objects[0],
            "s3.path-style-access": "true",
            "s3.region": section.client_region,
            "client.region": section.client_region,
            BUCKETS_PROPERTY: ",".join(section.warehouse_buckets),
        }

    def _worker_connection(self) -> Connection:
        """Returns the mirror worker's settings. Brokers are found by gossip, so the catalog also runs without any."""
        config = self.config
        membership = self.process.presence.membership
        users = self.process.users
        peers = [member.metadata for member in membership.members()] if membership is not None else []
        return Connection(
            catalog_url=config.endpoints["iceberg"],
            admin_url=config.http_scheme + config.endpoints["tables"],
            s3_urls=tuple(config.http_scheme + address for address in config.tables.objects),
            access_key=config.aws.root_access_key,
            secret_key=config.aws.root_secret_key,
            region=config.tables.client_region,
            brokers=tuple(sorted(peer.endpoints["kafka"] for peer in peers if "kafka" in peer.endpoints)),
            token=users.internal_token if users is not None else "",
            tls=config.tls,
        )

    def _leader_state(self) -> CatalogState | None:
        return self.machine.state if self.replica.leadership.is_self else None

    def _count_mirrors(self, state: str) -> int:
        return sum(status.state == state for _, status in self.machine.state.mirrors.values())

    def _entry_count(self) -> int:
        return self.machine.state.entry_count()

    def _due_purges(self) -> list[str]:
        if not self.replica.leadership.is_self:
            return []
        now_ms = self.retention_clock.majority_wall_s() * 1000
        return [location for location, due_ms in self.machine.state.purges.items() if due_ms <= now_ms]
