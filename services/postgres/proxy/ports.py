"""The ports that speak the PostgreSQL protocol: they negotiate TLS, choose a member, and relay the connection."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Literal

from cluster.pipeline.core import OpenConnection
from cluster.service import Process
from cluster.sql.relay import SessionRelay
from net.bearer import INTERNAL_CLIENT
from net.http.address import split_address
from net.relay import RelayEnd
from runtime.open_files import connection_limit
from services.postgres.config import PostgresSection
from services.postgres.proxy import messages as m
from services.postgres.proxy.dialect import PostgresDialect
from services.postgres.proxy.messages import encode_error, encode_message, startup_parameters
from services.postgres.proxy.requests import PostgresProtocol
from services.postgres.proxy.session import Session
from services.postgres.proxy.upstream import ALPN_PROTOCOL, Upstreams
from services.postgres.routing import Routing
from services.postgres.server.instance import Instance

STARTUP_BYTES_MAX = 10_004
"""The size limit of a startup packet, as in PostgreSQL."""
STARTUP_S_MAX = 60.0
"""Seconds in which a client must send its startup packet, like PostgreSQL's `authentication_timeout`."""
PRIMARY_WAIT_S = 3.0
"""Seconds for which a new connection waits for a server."""
RETRY_INTERVAL_S = 0.05
TLS_HANDSHAKE = b"\x16"
"""The first byte of a connection that starts TLS without an SSLRequest."""

_log = logging.getLogger(__name__)


class ConnectionRejected(Exception):
    """Ends a connection with a FATAL error. The arguments are the SQLSTATE and the message."""


class ProxyPort:
    """A `cluster.service.Port` that relays connections to the primary, to a replica or to the local server."""

    def __init__(
        self,
        process: Process,
        name: Literal["client", "replica", "peer"],
        address: str,
        routing: Routing,
        upstreams: Upstreams,
        protocol: PostgresProtocol,
    ) -> None:
        self.name = name
        self.on_startup: Callable[[RelayEnd, dict[str, str]], Awaitable[None]] | None = None
        """A function that is awaited with each client and its startup parameters. It may replace `client.transport`."""
        self._process = process
        self._address = address
        self._routing = routing
        self._upstreams = upstreams
        self._protocol = protocol
        files = process.tls
        is_strict = name == "peer" or process.certificates_required
        self._tls = files.new_context(ALPN_PROTOCOL, is_server=True, certificates_required=is_strict) if files else None
        self._listener: asyncio.Server | None = None
        self._targets: dict[asyncio.Task[None], str] = {}
        """The task of each connection, and the member to which it is relayed, if any."""
        self._connection_count = 0
        """The number of connections so far, which selects the replicas in turn."""
        self._session_tasks: set[asyncio.Task[None]] = set()
        """The tasks of the applications' connections, without Orrery's own and those of replication."""
        protocol.pipeline.connection_listers.append(self._list_connections)
        if name == "client":
            routing.observers.append(self._close_former_primary)

    async def start(self) -> None:
        net = self._process.runtime.net
        self._listener = await net.listen(lambda: RelayEnd(self._accept), *split_address(self._address))

    async def stop(self, within_s: float) -> None:
        if self._listener is not None:
            self._listener.close()
            self._listener = None
        for task in self._targets:
            task.cancel()
        await asyncio.gather(*self._targets, return_exceptions=True)

    def _accept(self, client: RelayEnd) -> None:
        task = asyncio.create_task(self._serve(client))
        self._targets[task] = ""
        task.add_done_callback(self._targets.pop)
        task.add_done_callback(lambda _: client.close())

    def _list_connections(self) -> list[OpenConnection]:
        return [OpenConnection("postgres", task.cancel) for task in self._session_tasks]

    def _admit_session(self, session: Session) -> None:
        """Lets an outage close the current task's connection. Raises ConnectionRejected during one."""
        injector = self._protocol.pipeline.fault_injector
        if injector is not None and injector.refuses_connection(session.login):
            raise ConnectionRejected("57P03", "the database system is shutting down")
        task = asyncio.current_task()
        assert task is not None
        self._session_tasks.add(task)
        task.add_done_callback(self._session_tasks.remove)

    def _close_former_primary(self) -> None:
        """Closes connections to a member that is known not to be the primary. An unknown primary closes none."""
        roles = self._routing.roles
        for task, member in self._targets.items():
            is_other_than_primary = member not in ("", roles.primary)
            is_role_known = roles.primary or member in roles.replicas
            if is_other_than_primary and is_role_known:
                task.cancel()

    async def _serve(self, client: RelayEnd) -> None:
        session = None
        server = None
        try:
            async with asyncio.timeout(STARTUP_S_MAX):
                packet = await self._read_startup(client)
            if packet.startswith(m.CANCEL_REQUEST):
                await self._cancel(encode_message(b"", packet), uses_tls=client.tls is not None)
                return
            parameters = startup_parameters(packet)
            is_internal = parameters.get("application_name") == INTERNAL_CLIENT
            is_replication = parameters.get("replication", "0").lower() not in ("0", "off", "false", "no")
            if self.name != "peer" and not is_internal and not is_replication:
                session = Session(self._protocol, client.address, parameters)
                self._admit_session(session)
            if self._tls is not None and client.tls is None:
                raise ConnectionRejected("28000", "this server requires TLS; connect with sslmode=verify-full")
            if 2 * len(self._targets) > connection_limit():  # Each connection needs two file descriptors.
                raise ConnectionRejected("53300", "sorry, too many clients already")
            if self.on_startup is not None:
                await self.on_startup(client, parameters)
            server = await self._connect(uses_tls=client.tls is not None)
            server.write(encode_message(b"", packet))
            if session is not None:
                await SessionRelay(self._protocol, PostgresDialect(), session, client, server).run()
            else:
                client.relay_to(server, server.write, server.write_eof)
                server.relay_to(client, client.write, client.close)
                await client.closed
        except ConnectionRejected as rejection:
            sqlstate, message = rejection.args
            client.write(encode_error("FATAL", sqlstate, message))
            if session is not None:
                session.fail(sqlstate)
        except OSError as error:
            _log.debug("a client did not complete its startup", extra={"reason": str(error)})
        finally:
            if server is not None:
                server.close()
            if session is not None:
                session.close()

    async def _read_startup(self, client: RelayEnd) -> bytes:
        """Negotiates encryption, and returns the StartupMessage or CancelRequest without its length."""
        unused_requests = {m.SSL_REQUEST, m.GSSENC_REQUEST}  # A client may send each only once.
        first_byte = await client.peek(1)
        if first_byte == TLS_HANDSHAKE and self._tls is not None:
            await client.start_tls(self._tls)
            if client.tls is None or client.tls.selected_alpn_protocol() is None:
                raise ConnectionRejected("08P01", "direct TLS connections require the ALPN protocol postgresql")
        while True:
            length = int.from_bytes(await client.read(4))
            if not 8 <= length <= STARTUP_BYTES_MAX:
                raise ConnectionError("invalid length of startup packet")
            packet = await client.read(length - 4)
            if packet[:4] not in (m.SSL_REQUEST, m.GSSENC_REQUEST):
                return packet
            if packet not in unused_requests or client.tls is not None or client.unread:
                raise ConnectionRejected("08P01", "invalid encryption request, or unencrypted data after it")
            unused_requests.remove(packet)
            if packet == m.SSL_REQUEST and self._tls is not None:
                client.write(b"S")
                await client.start_tls(self._tls)
            else:
                client.write(b"N")

    def _candidates(self) -> tuple[str, ...]:
        """Returns the members that can serve a new connection, in order of preference."""
        node = self._upstreams.node
        roles = self._routing.roles
        if self.name == "peer":
            return (node,)
        replicas = roles.replicas if self.name == "replica" else ()
        if replicas:
            first = replicas.index(node) if node in replicas else self._connection_count % len(replicas)
            replicas = replicas[first:] + replicas[:first]
        return (*replicas, roles.primary) if roles.primary else replicas

    async def _connect(self, *, uses_tls: bool) -> RelayEnd:
        loop = asyncio.get_running_loop()
        task = asyncio.current_task()
        assert task is not None
        self._connection_count += 1
        until_s = loop.time() + (0 if self.name == "peer" else PRIMARY_WAIT_S)
        while True:
            for member in self._candidates():
                try:
                    server = await self._upstreams.connect(member, uses_tls=uses_tls)
                except OSError as error:
                    _log.debug("cannot connect to a server", extra={"member": member, "reason": str(error)})
                    continue
                if member in self._candidates():  # The roles may have changed during the connection attempt.
                    self._targets[task] = member
                    return server
                server.close()
            if loop.time() >= until_s:
                cause = "the server is not running" if self.name == "peer" else "no primary is available"
                raise ConnectionRejected("57P03", f"the database system is not accepting connections: {cause}")
            await asyncio.sleep(RETRY_INTERVAL_S)

    async def _cancel(self, packet: bytes, *, uses_tls: bool) -> None:
        """Sends a CancelRequest to every server that may have the session. The others do not know its key."""
        members = {*self._candidates(), *self._targets.values()} - {""}
        await asyncio.gather(*(self._upstreams.cancel(member, packet, uses_tls=uses_tls) for member in members))


def build_ports(process: Process, section: PostgresSection, routing: Routing, instance: Instance) -> list[ProxyPort]:
    """Returns the ports `client`, `replica` and `peer`, in this order."""
    upstreams = Upstreams(process, section.members, instance)
    shared = routing, upstreams, PostgresProtocol(process.pipeline)
    return [
        ProxyPort(process, "client", section.listen, *shared),
        ProxyPort(process, "replica", section.replica_listen, *shared),
        ProxyPort(process, "peer", section.peer_listen, *shared),
    ]
