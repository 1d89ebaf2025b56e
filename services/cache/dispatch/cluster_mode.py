"""Redis Cluster emulation on the cluster port.

The primary serves all slots until cluster clients keep it busy; it then delegates some to other nodes. A request for a
key on another node gets a MOVED redirect. After READONLY, a client may read from any node and may get stale values.

Clients are not notified when delegations change, so their list of masters may be out of date. Therefore only the
primary lists and counts keys: a client that queries every master it knows sees each key once.

`Keyspace.served_shards` has a flag for each shard that this node serves, or is None if the node serves all of them. The
extra flag at index SHARDS covers the other databases, which only the primary serves.
"""

from services.cache.commands.table import SIMPLE_COMMANDS, Argv, BlockOnKeys, Command, lookup_command
from services.cache.commands.transactions import calls_of
from services.cache.dispatch.command_shards import needs_all_keys
from services.cache.dispatch.session import NodeBase, Session
from services.cache.keyspace.slots import SHARD_BITS, SHARDS, slot_of
from services.cache.protocol.reply import CommandError, Reply, VerbatimString
from services.cache.server.topology import ClusterView

_SINGLE_KEY_COMMANDS = frozenset(
    name for name, command in SIMPLE_COMMANDS.items() if command.keys == (1, 1, 1) and command.find_keys is None
)
"""Single-key commands, which need no slot check on a node that serves all slots."""
_PRIMARY_ONLY = frozenset(
    {"acl|deluser", "acl|setuser", "config|set", "flushall", "flushdb", "wait", "waitaof"}
    | {f"function|{name}" for name in ("delete", "flush", "load", "restore")}
)
"""Commands that must run on the primary because they change cluster-wide state or wait for replicas."""
_ANY_MASTER_COMMANDS = frozenset({"publish", "script|flush", "script|load"})
"""Commands that any shard-serving node may run and replicate, without redirecting to the primary."""


class SlotArrived(CommandError):
    """A command has waited until this node serves its slot. Its connection restarts it, so that fault rules apply."""


def is_served_here(node: NodeBase, session: Session, argv: Argv) -> bool:
    """Returns whether a valid command needs no redirection. Has no side effects."""
    command = lookup_command(argv)
    served = node.keyspace.served_shards
    assert command is not None
    assert session.cluster is not None
    calls = calls_of(session, command, argv)
    try:
        slots = {slot_of(key) for entry, call_argv in calls for key in entry.keys_of(call_argv)}
    except CommandError:
        return False
    if not slots:
        return True
    if len(slots) > 1:
        return False
    if served is None or served[slots.pop() >> SHARD_BITS]:
        return True
    return _is_stale_read(node, session.cluster, calls)


def run_in_cluster_mode(node: NodeBase, session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Runs a command like `NodeBase.run_locally`, but requires its keys to share one slot. Raises CommandError."""
    view = session.cluster
    served = node.keyspace.served_shards
    assert view is not None
    request = session.request
    if request is not None and request.awaits_slot and is_served_here(node, session, argv):
        request.awaits_slot = False
        raise SlotArrived
    if argv[0] in _SINGLE_KEY_COMMANDS and served is None:
        return node.run_locally(session, argv)
    command = lookup_command(argv)
    if command is None or session.modes.user is None or not command.words_min <= len(argv) <= command.words_max:
        return node.run_locally(session, argv)
    name = command.name
    queued = session.modes.queued
    calls = calls_of(session, command, argv)
    try:
        slots = {slot_of(key) for entry, call_argv in calls for key in entry.keys_of(call_argv)}
        if len(slots) > 1:
            raise CommandError("CROSSSLOT Keys in request don't hash to the same slot")
        if slots:
            wait = _redirect_if_not_served(node, view, slots.pop(), calls)
        else:
            wait = _forward_to_primary(node, session, command, argv)
        runs_now = queued is None or name == "exec"
        if wait is None and runs_now:
            wait = _revoke_shard_delegations(node, session, calls)
    except CommandError:
        session.is_transaction_aborted = queued is not None
        if name == "exec" and queued is not None:
            node.run_locally(session, [b"DISCARD"])
        raise
    if wait is not None:
        return wait
    reply = node.run_locally(session, argv)
    if name == "reset":
        view.is_reader = False
    return rewrite_server_mode(reply, b"cluster") if name == "info" else reply


def _redirect_if_not_served(
    node: NodeBase, view: ClusterView, slot: int, calls: list[tuple[Command, Argv]]
) -> BlockOnKeys | None:
    """Returns None if this node can serve the slot, or `BlockOnKeys` if routing is unknown. Raises CommandError to
    redirect the client.
    """
    served = node.keyspace.served_shards
    topology = view.topology
    shard = slot >> SHARD_BITS
    if served is None or served[shard] or _is_stale_read(node, view, calls):
        return None
    _raise_if_refused(view)
    master = topology.master_of_shard(shard)
    is_primary = served[SHARDS]
    if is_primary or view.is_informed:
        endpoint = topology.endpoint(master, "cluster")
        if endpoint is not None and master != topology.own_id:
            raise CommandError(f"MOVED {slot} {endpoint.host.decode()}:{endpoint.port}")
    elif node.forwarder is not None:
        node.forwarder.refresh_slot_map(view)
    return BlockOnKeys((), 0, is_paused=True)  # Retried when the slot map is updated.


def _raise_if_refused(view: ClusterView) -> None:
    """Raises CommandError if the client's command has waited for a majority without success."""
    if view.refusal:
        error_message, view.refusal = view.refusal, ""
        raise CommandError(error_message)


def _is_stale_read(node: NodeBase, view: ClusterView, calls: list[tuple[Command, Argv]]) -> bool:
    """Returns whether this node may serve commands from its replica of another node's slot."""
    may_read = view.is_reader and view.topology.has_primary() and not node.is_partly_applied
    return may_read and all(_is_replica_read(entry) for entry, _ in calls)


def _is_replica_read(command: Command) -> bool:
    is_reading = "readonly" in command.flags and not command.has_effects and command.group != "scripting"
    return command.name == "exec" or (is_reading and "blocking" not in command.flags)


def _forward_to_primary(node: NodeBase, session: Session, command: Command, argv: Argv) -> BlockOnKeys | None:
    """Forwards a keyless command if the primary must run it. Returns None if this node can run it now."""
    served = node.keyspace.served_shards
    forwarder = node.forwarder
    name = command.name
    if served is None or served[SHARDS] or forwarder is None:
        return None
    if name in {"subscribe", "psubscribe"}:
        assert session.cluster is not None
        _raise_if_refused(session.cluster)
        if not forwarder.ensure_pubsub_interest(session.cluster):
            return BlockOnKeys((), 0, is_paused=True)
    needs_primary = name in _PRIMARY_ONLY or (name in _ANY_MASTER_COMMANDS and not any(served))
    if not needs_primary:
        return None
    node.guard.validate(session, argv, "toplevel")
    if session.modes.queued is not None:
        raise CommandError(f"ERR {name.replace('|', ' ').upper()} is not allowed in a transaction at this node")
    return forwarder.forward(session, argv)


def _revoke_shard_delegations(
    node: NodeBase, session: Session, calls: list[tuple[Command, Argv]]
) -> BlockOnKeys | None:
    """On the primary, takes back the shards that other nodes serve, and blocks a command that needs all keys."""
    served = node.keyspace.served_shards
    if served is None or not served[SHARDS]:
        return None
    if not any(needs_all_keys(command, argv) for command, argv in calls):
        return None
    _, client_argv = calls[0]
    node.guard.validate(session, client_argv, "toplevel")
    node.on_shard_miss([shard for shard in range(SHARDS) if not served[shard]])
    return BlockOnKeys((), 0, is_paused=True)


def rewrite_server_mode(reply: "Reply | BlockOnKeys", mode: bytes) -> "Reply | BlockOnKeys":
    """Rewrites an INFO reply to report `mode` instead of standalone mode."""
    if isinstance(reply, VerbatimString):
        text = reply.replace(b"redis_mode:standalone", b"redis_mode:" + mode)
        return VerbatimString(text.replace(b"cluster_enabled:0", b"cluster_enabled:%d" % (mode == b"cluster")))
    return reply
