"""Redis Sentinel's client protocol: clients ask any node for the master, and subscribe to its changes.

The master is the primary. Each node answers from its own state, also while there is no primary:

| state | flags of the master | events |
|---|---|---|
| its connection to this node has closed | `master,disconnected` | |
| an election has started | `s_down,o_down,master` | `+sdown`, `+odown` |
| the same node is the primary again | `master` | `-sdown`, `-odown` |
| another node is the primary | `master` | `+switch-master`, and `+slave` for each replica |
"""

import asyncio

from runtime.timers import aligned_delay_s
from services.cache.commands.table import Argv, BlockOnKeys, unknown_subcommand_message
from services.cache.dispatch.cluster_mode import rewrite_server_mode
from services.cache.dispatch.session import Session
from services.cache.dispatch.slow_path import unknown_command_message
from services.cache.node import Node
from services.cache.protocol.reply import NULL_ARRAY_REPLY, CommandError, Reply, VerbatimString
from services.cache.server.topology import NodeEndpoint, Topology

_COMMON_COMMANDS = frozenset(
    b"auth client command hello ping psubscribe punsubscribe quit reset subscribe unsubscribe".split()
)
"""The commands that a sentinel runs in the same way as a cache node."""
_NO_MEMBER = 0
"""An ID that no member has. With it, `Topology.endpoints_except` returns all endpoints."""
_SECTIONS = (b"server", b"clients", b"stats", b"cpu")
CHECK_INTERVAL_S = 0.25
"""The interval in seconds at which a sentinel with subscribers checks whether to publish `+sdown` or `-sdown`."""


class Sentinel(Node):
    """A server that emulates Redis Sentinel. It has no keys, and shares the cache's ACL users."""

    mode = b"sentinel"

    def __init__(self, node: Node, topology: Topology, name: str) -> None:
        """Creates a sentinel for `node`. `name` is the master name that clients request."""
        super().__init__(node.clock, node.random, databases=1, requests=node.requests)
        self.requests.declare_sentinel_operations(_ARITY)
        self.fast_paths = self._fast_paths = {}
        self.users = node.users
        self._topology = topology
        self._name = name.encode()
        self._master = self._master_endpoint()
        """The master that was last announced to subscribers."""
        self._is_down = False
        """Whether subscribers were last notified that the master is down."""
        self._is_running = False
        self._timer: asyncio.TimerHandle | None = None
        """The timer of the next check, or None while no checks are running."""

    def start(self) -> None:
        self._is_running = True

    def stop(self) -> None:
        self._is_running = False
        if self._timer is not None:
            self._timer.cancel()

    def _check_periodically(self) -> None:
        """Continues the checks while there are subscribers."""
        self._timer = None
        if self.channels.plain.subscribers or self.channels.patterns.subscribers:
            self._schedule_check()

    def _schedule_check(self) -> None:
        """Publishes any changes now, and schedules the next check."""
        delay_s = aligned_delay_s(CHECK_INTERVAL_S)
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._check_periodically)
        self.publish_changes()

    def publish_changes(self) -> None:
        """Publishes the events for a new master, or for a master that has gone down or come back."""
        previous = self._master
        current = self._master_endpoint()
        publish = self.channels.publish
        if current is None:
            return
        was_down = self._is_down
        self._is_down = not self._topology.has_primary()
        self._master = current
        if previous is None:
            return
        master = b"%b %b %d" % (self._name, current.host, current.port)
        if (previous.host, previous.port) != (current.host, current.port):
            publish(
                b"+switch-master",
                b"%b %b %d %b %d" % (self._name, previous.host, previous.port, current.host, current.port),
            )
            # node-redis does not subscribe to +switch-master, and follows a failover through these events.
            for replica in self._replicas():
                name = b"%b:%d" % (replica.host, replica.port)
                publish(b"+slave", b"slave %b %b %d @ %b" % (name, replica.host, replica.port, master))
            self._is_down = False
        elif self._is_down != was_down:
            sign = b"+" if self._is_down else b"-"
            for event in (b"sdown", b"odown"):
                publish(sign + event, b"master " + master)

    def _master_endpoint(self) -> NodeEndpoint | None:
        return self._topology.endpoint(self._topology.primary_id, "redis")

    def admits(self, session: Session, argv: Argv) -> bool:
        name = argv[0].lower()
        user = session.modes.user
        if name in _COMMON_COMMANDS:
            return super().admits(session, argv)
        if user is None:
            return False
        if user.is_shared and not self.guard.is_permitted(session, [b"INFO"]):
            return False
        if name == b"sentinel" and len(argv) > 1:
            subcommand = argv[1].lower().decode("latin-1")
            return _ARITY.get(subcommand) == len(argv)
        return name in (b"info", b"role")

    def run_locally(self, session: Session, argv: Argv) -> "Reply | BlockOnKeys":
        """Runs a Sentinel command. Raises CommandError."""
        name = argv[0].lower()
        if name in (b"subscribe", b"psubscribe") and self._is_running and self._timer is None:
            # The check precedes the subscription, so the first subscriber receives no events from the past.
            self._schedule_check()
        if name in _COMMON_COMMANDS:
            return super().run_locally(session, argv)
        if session.modes.user is None:
            self.requests.deny(session, argv, "a Sentinel command without a login")
            raise CommandError("NOAUTH Authentication required.")
        if session.modes.user.is_shared and not self.guard.is_permitted(session, [b"INFO"]):
            self.requests.deny(session, argv, "a Sentinel command without a grant in the cache")
            raise CommandError("NOPERM this user has no permissions in the cache")
        if name == b"info":
            sections = {word.lower() for word in argv[1:]}
            return self._info(session, sections or {b"default"})
        reply = self._run_own_command(name, argv)
        self.requests.report_outcome(argv)
        return reply

    def _run_own_command(self, name: bytes, argv: Argv) -> Reply:
        match name:
            case b"role":
                return [b"sentinel", [self._name]]
            case b"sentinel" if len(argv) > 1:
                return self._run_sentinel_subcommand(argv)
            case b"sentinel":
                raise CommandError("ERR wrong number of arguments for 'sentinel' command")
            case _:
                raise CommandError(unknown_command_message(argv))

    def _info(self, session: Session, wanted: set[bytes]) -> Reply:
        if wanted & {b"default", b"all", b"everything"}:
            wanted = {*_SECTIONS, b"sentinel"}
        common_sections = wanted.intersection(_SECTIONS)
        texts = []
        if common_sections:
            common_text = super().run_locally(session, [b"INFO", *common_sections])
            texts.append(rewrite_server_mode(common_text, b"sentinel"))
        else:
            self.requests.report_outcome([b"INFO"])
        if b"sentinel" in wanted:
            master = self._master_endpoint()
            sentinels = self._topology.endpoints_except(_NO_MEMBER, "sentinel")
            state = b"ok" if self._topology.has_primary() else b"odown"
            address = b"%b:%d" % (master.host, master.port) if master is not None else b":0"
            texts.append(
                b"# Sentinel\r\nsentinel_masters:1\r\nsentinel_tilt:0\r\n"
                b"master0:name=%b,status=%b,address=%b,slaves=%d,sentinels=%d\r\n"
                % (self._name, state, address, len(self._replicas()), len(sentinels))
            )
        return VerbatimString(b"\r\n".join(text for text in texts if isinstance(text, bytes)))

    # ---- SENTINEL

    def _run_sentinel_subcommand(self, argv: Argv) -> Reply:
        subcommand = argv[1].lower().decode("latin-1")
        if subcommand not in _ARITY:
            raise CommandError(unknown_subcommand_message(argv))
        if len(argv) != _ARITY[subcommand]:
            raise CommandError(f"ERR wrong number of arguments for 'sentinel|{subcommand}' command")
        topology = self._topology
        match subcommand:
            case "myid":
                return b"%040x" % topology.own_id
            case "masters":
                master = self._describe_master()
                return [] if master is None else [master]
            case "get-master-addr-by-name":
                endpoint = self._master_endpoint() if argv[2] == self._name else None
                return NULL_ARRAY_REPLY if endpoint is None else [endpoint.host, b"%d" % endpoint.port]
            case "is-master-down-by-addr":
                endpoint = self._master_endpoint()
                address = argv[2], argv[3]
                is_master_address = endpoint is not None and (endpoint.host, b"%d" % endpoint.port) == address
                is_down = is_master_address and not topology.has_primary()
                return [int(is_down), b"*", 0]  # `*` and 0 mean that this sentinel has voted for no leader.
        master = self._describe_master()
        if argv[2] != self._name or master is None:
            raise CommandError("ERR No such master with that name")
        match subcommand:
            case "master":
                return master
            case "replicas" | "slaves":
                link = b"ok" if topology.is_primary_reachable else b"err"
                replica_fields = {
                    b"master-link-status": link,
                    b"master-host": master[b"ip"],
                    b"master-port": master[b"port"],
                    b"slave-priority": b"100",
                }
                return [_describe_node(endpoint, b"slave") | replica_fields for endpoint in self._replicas()]
            case "sentinels":
                return [
                    _describe_node(endpoint, b"sentinel")
                    for endpoint in topology.endpoints_except(topology.own_id, "sentinel")
                ]
        # The remaining subcommand is CKQUORUM.
        usable = sum(1 for endpoint in topology.endpoints_except(_NO_MEMBER, "sentinel") if endpoint.is_alive)
        if not topology.has_primary():
            raise CommandError(
                f"NOQUORUM {usable} usable Sentinels. Not enough available Sentinels to reach the majority"
            )
        return f"OK {usable} usable Sentinels. Quorum and failover authorization can be reached"

    def _replicas(self) -> list[NodeEndpoint]:
        return self._topology.endpoints_except(self._topology.primary_id, "redis")

    def _describe_master(self) -> dict[bytes, Reply] | None:
        endpoint = self._master_endpoint()
        topology = self._topology
        if endpoint is None:
            return None
        sentinels = topology.endpoints_except(_NO_MEMBER, "sentinel")
        flags = b"master" if topology.has_primary() else b"s_down,o_down,master"
        return _describe_node(endpoint, flags) | {
            b"name": self._name,
            b"config-epoch": b"%d" % topology.epoch,
            b"num-slaves": b"%d" % len(self._replicas()),
            b"num-other-sentinels": b"%d" % (len(sentinels) - 1),
            b"quorum": b"%d" % (len(sentinels) // 2 + 1),
        }


def _describe_node(endpoint: NodeEndpoint, role: bytes) -> dict[bytes, Reply]:
    """Returns the fields that SENTINEL reports for every kind of node. A node's name is its address."""
    flags = role
    if not endpoint.is_alive and not role.startswith(b"s_down"):
        flags = b"s_down," + flags
    if not endpoint.is_connected:
        flags += b",disconnected"
    return {
        b"name": b"%b:%d" % (endpoint.host, endpoint.port),
        b"ip": endpoint.host,
        b"port": b"%d" % endpoint.port,
        b"runid": endpoint.id,
        b"flags": flags,
    }


_ARITY = {
    "ckquorum": 3,
    "get-master-addr-by-name": 3,
    "is-master-down-by-addr": 6,
    "master": 3,
    "masters": 2,
    "myid": 2,
    "replicas": 3,
    "sentinels": 3,
    "slaves": 3,
}
