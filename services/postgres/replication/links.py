"""The `patroni` port, and the links between members.

The port requires a login for every request. It serves Patroni's REST API, Patroni's keys in kv, and the member's status
for the other nodes. The user name identifies the sending member, so that partitions apply to it.
"""

import asyncio
import hmac
from base64 import b64encode
from contextlib import suppress

import asyncpg
import msgspec
from msgspec.structs import replace

from cluster.clients.kv.client import KvClient
from cluster.clients.kv.errors import KvError
from cluster.clients.kv.json_gateway import VERSION, JsonGateway
from cluster.external.directory import DATA, HOME, read_server_file
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.service import Process
from cluster.users.authenticator import parse_basic
from net.http import HttpError, HttpLimits, HttpServer, Request, Response, parse_url
from net.http.address import join_address, split_address
from net.http.fetch import FetchFailed, FetchLimits, FetchResponse, fetch, prepare_request
from net.relay import RelayEnd
from runtime.platform import sync_directory
from runtime.real import EventLoopNet
from runtime.real.cut_links import PartitionableNet
from services.postgres.config import PostgresConfig
from services.postgres.proxy.ports import ConnectionRejected
from services.postgres.replication.roles import MemberStatus, derive_roles, has_same_parent
from services.postgres.replication.settings import PROMOTION_FILE, derive_password
from services.postgres.server.instance import CONNECTION_ERRORS, Instance
from services.postgres.spec import PATRONI_PREFIX

STATUS_S_MAX = 2.0
STATUS_AGE_S_MAX = 6.0
"""Seconds for which the status of a member that does not respond stays valid. It is far below the leader key's TTL."""
PROMOTION_S_MAX = 10.0
"""Seconds for which a replica's connection waits for this member's promotion. After a rejection it would wait 5 s."""
REQUEST_S_MAX = 120.0
STOPPING_KV_S_MAX = 1.0
HISTORY_BYTES_MAX = 1 << 24
JSON = "application/json"
LIMITS = HttpLimits(body_bytes_max=1 << 20, half_closed_s_max=1.0)
REPLAY_POLL_S = 0.2
REPLAY_HAS_ENDED = """SELECT NOT pg_is_in_recovery() OR pg_last_wal_receive_lsn() IS NOT NULL OR EXISTS (
    SELECT FROM pg_stat_activity WHERE backend_type = 'startup' AND wait_event = 'RecoveryRetrieveRetryInterval')"""
"""A replica starts streaming, or waits for WAL, only at the end of its own WAL."""


class Links:
    """Serves the `patroni` port, and polls the members' status."""

    def __init__(self, process: Process, config: PostgresConfig, instance: Instance, kv: KvClient) -> None:
        section = config.postgres
        self._process = process
        self._node = config.node
        self._instance = instance
        self._kv = kv
        self.password = derive_password(section, "rest")
        self.peers = dict(member.split("=", 1) for member in section.members)
        """The address of each member's `peer` port."""
        # On every member, the `patroni` port has the same distance from the `peer` port.
        _, patroni_port = split_address(section.patroni_listen)
        _, peer_port = split_address(section.peer_listen)
        offset = patroni_port - peer_port
        hosts = {name: split_address(address) for name, address in self.peers.items()}
        self.addresses = {name: join_address(host, port + offset) for name, (host, port) in hosts.items()}
        """The address of each member's `patroni` port."""
        self.local_address = ""
        """The loopback address of Patroni itself, or empty while it is not running."""
        self.is_stopping = False
        self.is_older_copy: bool | None = None
        """This member's value of `MemberStatus.is_older_copy`. None until the data has been checked."""
        self.may_resume = False
        """This member's value of `MemberStatus.may_resume`."""
        self.has_failed_promotion = False
        """Whether the data has a timeline that kv lacks, and another member may take over. The observer resets it."""
        self.is_retrying_promotion = False
        """Whether such data was admitted to an election, which has not ended yet."""
        self.statuses: dict[str, MemberStatus] = {}
        """The status of each reachable member."""
        self._timeline_in_history = 0
        """This member's latest timeline that was found in the key `history`, or 0."""
        self._polled_s: dict[str, float] = {}
        """The time of each member's last successful poll."""
        self._replayed: asyncpg.Connection[asyncpg.Record] | None = None
        """A session that saw the end of the replay. Every restart of the server closes it, even that after a crash."""
        self._scheme = "http" if process.tls is None else "https"
        self._partitions = PartitionableNet(EventLoopNet(), config.cut_links_file) if config.cut_links_file else None
        self.marker = f"nodes/{config.node}"
        """The key that the node writes before it starts Patroni. Its absence shows that kv has lost the keys."""
        url = f"{self._scheme}://{self.addresses[config.node]}"
        self.gateway = JsonGateway(kv, PATRONI_PREFIX, url, PATRONI_PREFIX + self.marker.encode())
        self.port = HttpServer(process.net, process.runtime.clock, section.patroni_listen, self._serve, LIMITS)

    def own_status(self) -> MemberStatus:
        """Returns this member's status, including the fields that describe its data."""
        status = self.statuses.get(self._node, MemberStatus())
        data = self._instance
        timeline = 0 if data.is_backup else data.wal_timeline  # A backup has confirmed no commit, so it does not vote.
        status = replace(status, is_older_copy=self.is_older_copy, may_resume=self.may_resume)
        return replace(status, has_data=data.has_data, system_id=data.system_id, wal_timeline=timeline)

    @property
    def is_promoting(self) -> bool:
        """Whether the data may be on a timeline that kv does not have."""
        return (self._instance.node_dir / HOME / PROMOTION_FILE).exists()

    def end_promotion(self) -> None:
        """Durably removes PROMOTION_FILE, if it exists."""
        with suppress(FileNotFoundError):
            (self._instance.node_dir / HOME / PROMOTION_FILE).unlink()
            sync_directory(self._instance.node_dir / HOME)

    async def admit_member(self, client: RelayEnd, parameters: dict[str, str]) -> None:
        """Applies partitions to a member's connection to the `peer` port, and lets it replicate only from a leader.

        No replica can then confirm a commit on a timeline that kv does not have. Raises ConnectionRejected.
        """
        address = self.peers.get(parameters.get("application_name", ""))
        if not address:
            return
        if self._partitions is not None:
            _, peer_port = split_address(address)
            client.transport = await self._partitions.adopt(client.transport, peer_port)
        if "replication" not in parameters:
            return
        clock = self._process.runtime.clock
        deadline_s = clock.monotonic_s() + PROMOTION_S_MAX
        while not self.statuses.get(self._node, MemberStatus()).is_leader:
            if clock.monotonic_s() > deadline_s:
                raise ConnectionRejected("57P03", f"{self._node} is not the primary yet")
            await asyncio.sleep(REPLAY_POLL_S)

    async def request(self, member: str, method: str, target: str, body: bytes, within_s: float) -> FetchResponse:
        """Sends a request to another node, or to the local Patroni if `member` is this node. Raises FetchFailed."""
        address = self.local_address if member == self._node else self.addresses[member]
        if not address:
            raise FetchFailed("Patroni is not running") from ConnectionRefusedError()
        headers = [("authorization", _basic(self._node, self.password)), ("content-type", JSON)]
        request = prepare_request(parse_url(f"{self._scheme}://{address}{target}"), method, headers, body)
        tls = None if self._process.tls is None else self._process.tls.client_context("http/1.1")
        host, _ = split_address(self.addresses[member])
        net = self._process.runtime.net
        return await fetch(net, request, within_s=within_s, limits=FetchLimits(), tls=tls, server_hostname=host)

    async def poll(self, member: str) -> None:
        """Updates a member's status. A refused connection invalidates it at once, and any other failure eventually."""
        was_promoting = member == self._node and self.is_promoting
        with suppress(msgspec.DecodeError):
            try:
                target = "/primary" if member == self._node else "/member"
                response = await self.request(member, "GET", target, b"", STATUS_S_MAX)
            except FetchFailed as error:
                if isinstance(error.__cause__, ConnectionRefusedError):
                    self.statuses.pop(member, None)
            else:
                status = msgspec.json.decode(response.body, type=MemberStatus)
                if member == self._node:
                    status = await self._track_promotion(
                        status, holds_leader_key=response.status == 200, was_promoting=was_promoting
                    )
                self._polled_s[member] = self._process.runtime.clock.monotonic_s()
                self.statuses[member] = status
        status_age_s = self._process.runtime.clock.monotonic_s() - self._polled_s.get(member, 0.0)
        if status_age_s > STATUS_AGE_S_MAX:
            self.statuses.pop(member, None)

    async def _track_promotion(
        self, status: MemberStatus, *, holds_leader_key: bool, was_promoting: bool
    ) -> MemberStatus:
        """Updates the state of this member's promotion, and returns its status with `is_leader` set."""
        is_leader = False
        if holds_leader_key and status.role == "primary":  # Patroni takes the key before the promotion.
            is_leader = await self._is_in_history(status)
        if holds_leader_key or derive_roles(self.statuses).primary not in ("", self._node):
            self.is_retrying_promotion = False  # The election has ended.
        has_lost = not holds_leader_key and not self.is_retrying_promotion
        self.has_failed_promotion = was_promoting and has_lost
        if is_leader:
            self.end_promotion()
        return replace(status, is_leader=is_leader)

    async def _is_in_history(self, primary: MemberStatus) -> bool:
        """Returns whether kv has the primary's timeline. Until then the former primary could still win an election."""
        if primary.timeline and primary.timeline != self._timeline_in_history:
            path = self._instance.node_dir / DATA / f"pg_wal/{primary.timeline:08X}.history"
            history_file = read_server_file(path, HISTORY_BYTES_MAX)
            with suppress(KvError):
                response = await self._kv.range(pb.RangeRequest(key=PATRONI_PREFIX + b"history"))
                history_key = response.kvs[0].value if response.kvs else b""
                if has_same_parent(history_key, history_file):
                    self._timeline_in_history = primary.timeline
        return primary.timeline == self._timeline_in_history

    async def observe_replay(self) -> None:
        """Detects, after each start of the server as a replica, that it has replayed all of its own WAL."""
        while True:
            status = self.statuses.get(self._node, MemberStatus())
            if status.state == "running" and status.role == "replica":
                with suppress(*CONNECTION_ERRORS):
                    async with self._instance.connect() as connection:
                        await self._poll_replay_until_closed(connection)
            await asyncio.sleep(REPLAY_POLL_S)

    async def _poll_replay_until_closed(self, connection: "asyncpg.Connection[asyncpg.Record]") -> None:
        while not connection.is_closed():
            if self._replayed is not connection:
                has_replay_ended = await connection.fetchval(REPLAY_HAS_ENDED)
                if has_replay_ended:
                    self._replayed = connection
            await asyncio.sleep(REPLAY_POLL_S)

    async def _serve(self, request: Request) -> Response:
        if request.target == "/version":  # An etcd client asks for it before it logs in.
            return Response(200, VERSION, JSON)
        if request.target == "/v3/auth/authenticate":
            with suppress(msgspec.DecodeError, KeyError):
                login = msgspec.json.decode(request.body, type=dict[str, str | None])
                token = _basic(login["name"], login["password"])
                self._authenticate(token)
                return Response(200, msgspec.json.encode({"token": token}), JSON)
        user = self._authenticate(request.headers.get("authorization", ""))
        if request.target.startswith("/v3/"):
            if not self.is_stopping:
                return await self.gateway(request)
            if self._kv.is_reachable:
                with suppress(TimeoutError):
                    return await asyncio.wait_for(self.gateway(request), STOPPING_KV_S_MAX)
            raise HttpError(500, "kv is unavailable")  # Patroni would retry status 503 until it is killed.
        if request.target == "/failsafe" and user not in self.statuses:
            raise HttpError(502, f"the node {user} does not respond, so its server is unusable")
        if request.target == "/member":
            return Response(200, msgspec.json.encode(self.own_status()))
        try:
            if self._partitions is not None and user in self.peers:
                _, peer_port = split_address(self.peers[user])
                await self._partitions.wait_for_link(peer_port)
            replayed = self._replayed
            response = await self.request(self._node, request.method, request.target, request.body, REQUEST_S_MAX)
        except (FetchFailed, TimeoutError, ValueError) as error:
            raise HttpError(502, f"the request did not reach Patroni: {error}") from None
        # Until the replay ends, the position in a vote omits commits that this member has confirmed.
        is_vote = request.target == "/patroni" and user in self.peers
        is_early = is_vote and (replayed is None or replayed.is_closed())
        if is_early and msgspec.json.decode(response.body, type=MemberStatus).role != "primary":
            raise HttpError(502, "the server has not replayed its WAL yet")
        headers = [("lsn", value) for value in response.headers.get_all("lsn")]
        return Response(response.status, response.body, response.headers.get("content-type", ""), headers)

    def _authenticate(self, authorization: str) -> str:
        user, password = parse_basic(authorization) or ("", b"")
        if not hmac.compare_digest(password, self.password.encode()):
            raise HttpError(401, "a login is required", [("www-authenticate", 'Basic realm="patroni"')])
        return user


def _basic(user: object, password: object) -> str:
    credentials = b64encode(f"{user}:{password}".encode()).decode()
    return f"Basic {credentials}"
