"""Forwards single commands to the primary. In cluster mode, clients connect to every node.

A command without keys that reads or changes state shared by all nodes is executed by the primary. The command travels
through the log, and so does its reply, after the command's effects.
"""

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial

import msgspec

from cluster.replica import Command, Replica, ReplicaError
from cluster.replica.commands import encode
from cluster.replica.replica import COMMAND_BYTES_MAX
from runtime import Randomness
from runtime.timers import aligned_delay_s
from services.cache.commands.table import Argv, BlockOnKeys
from services.cache.dispatch.session import Session
from services.cache.protocol.reply import CommandError, EncodedReply, Reply
from services.cache.protocol.writer import encode_reply
from services.cache.replication.journal import QUORUM_TIMEOUT_S, Journal
from services.cache.replication.roles import DELEGATES, Role
from services.cache.replication.state import CacheState
from services.cache.server.topology import ClusterView, Topology
from services.cache.users.users import User

POLL_INTERVAL_S = 1.0
SENDER_BITS = 48
REPLY_TOO_LONG = "ERR the reply is too large to forward; send the command to the primary"
NO_MAJORITY_ERROR = "CLUSTERDOWN no majority of the nodes is reachable"
TOO_LONG = "ERR the command is too long to be forwarded: send it to the primary"


class ForwardedCommand(Command[CacheState, None], tag="Errand"):
    """A command that the primary executes for a client of another node."""

    sender: int
    """The random id of the sending process."""
    number: int
    protocol: int
    words: list[bytes]
    epoch: int = msgspec.field(name="reign")
    """The primary epoch in which the command was sent. The command is ignored in any later epoch."""

    def apply(self, state: CacheState) -> None:
        if self.epoch == state.epoch:
            state.notify(self)


class ForwardedReply(Command[CacheState, None], tag="Answer"):
    """The encoded reply to a forwarded command."""

    sender: int
    number: int
    data: bytes

    def apply(self, state: CacheState) -> None:
        state.notify(self)


class SetPubSubInterest(Command[CacheState, None], tag="Hearing"):
    """Records whether a member has Pub/Sub subscribers, so that other nodes replicate published messages."""

    member: int
    has_subscribers: bool = msgspec.field(name="hears")

    def apply(self, state: CacheState) -> None:
        if self.has_subscribers:
            state.subscribed_members.add(self.member)
        else:
            state.subscribed_members.discard(self.member)
        state.notify(self)


class CommandForwarder:
    """Forwards commands to the primary. On the primary, executes the commands that other nodes forward."""

    def __init__(
        self, state: CacheState, replica: Replica[object], journal: Journal, topology: Topology, random: Randomness
    ) -> None:
        self._state = state
        self._replica = replica
        self._journal = journal
        self._topology = topology
        self._sender = random.integer(1, 1 << SENDER_BITS)
        self._number = 0
        self._sent: dict[int, asyncio.Future[Reply]] = {}
        """The replies that this node awaits from the primary, by command number."""
        self._epoch = 0
        self._waiting: set[asyncio.Future[Reply]] = set()
        """The pending replies to commands that other nodes forwarded and that are blocked on this node."""
        self._awaiting_interest: list[ClusterView] = []
        """The clients that wait until this node has announced to the other nodes that it has Pub/Sub subscribers."""
        self._is_withdrawing = False
        """Whether a message that announces that this node has no Pub/Sub subscribers is in flight."""
        self._awaiting_slot_map: list[ClusterView] = []
        self._superuser = User(b"")
        self._superuser.is_unrestricted = True
        state.node.forwarder = self

    # ---- on the sending node

    def forward(self, session: Session, argv: Argv) -> BlockOnKeys:
        self._number += 1
        forwarded = ForwardedCommand(self._sender, self._number, session.protocol, list(argv), self._epoch)
        reply = self._sent[forwarded.number] = asyncio.get_running_loop().create_future()
        reply.add_done_callback(lambda _: self._sent.pop(forwarded.number, None))
        self._journal.spawn(self._propose(forwarded, reply))
        return BlockOnKeys((), 0, reply=reply)

    async def _propose(self, forwarded: ForwardedCommand, reply: "asyncio.Future[Reply]") -> None:
        try:
            await self._replica.propose(encode(forwarded), timeout_s=QUORUM_TIMEOUT_S)
        except (ReplicaError, ValueError) as error:
            if not reply.done():
                message = NO_MAJORITY_ERROR if isinstance(error, ReplicaError) else TOO_LONG
                reply.set_exception(CommandError(message))

    def on_reply(self, answer: ForwardedReply) -> None:
        reply = self._sent.get(answer.number) if answer.sender == self._sender else None
        if reply is not None and not reply.done():
            reply.set_result(EncodedReply(answer.data))

    def fail_if_epoch_changed(self) -> None:
        if self._epoch != self._state.epoch:
            self._epoch = self._state.epoch
            self.fail_forwarded_commands("CLUSTERDOWN the primary changed during the command")

    def fail_forwarded_commands(self, message: str = NO_MAJORITY_ERROR) -> None:
        """Fails the commands that wait for the primary's reply. Their outcome is unknown."""
        for reply in tuple(self._sent.values()):
            if not reply.done():
                reply.set_exception(CommandError(message))

    # ---- on the primary

    def execute(self, command: ForwardedCommand) -> None:
        """Schedules a forwarded command, which runs only if this node is the primary of the command's epoch."""
        send_reply = partial(self._send_reply, command.sender, command.number, command.protocol)
        asyncio.get_running_loop().call_soon(self._execute, command.epoch, command.protocol, command.words, send_reply)

    def _execute(self, epoch: int, protocol: int, argv: Argv, send_reply: Callable[[Reply], None]) -> None:
        if not self._journal.is_open or self._state.roles.stream != epoch:
            return
        node = self._state.node
        session = Session(node, node.next_client_id())
        session.protocol = protocol
        session.modes.user = self._superuser
        session.cluster = ClusterView(self._topology)
        node.keyspace.update_time()
        try:
            reply = node.run(session, argv)
        except CommandError as error:
            send_reply(error)
            return
        if not isinstance(reply, BlockOnKeys):
            send_reply(reply)
            return

        def on_unblocked(reply: "asyncio.Future[Reply]") -> None:
            self._waiting.discard(reply)
            if not reply.cancelled():
                error = reply.exception()
                send_reply(reply.result() if error is None else CommandError(str(error)))

        waiting = node.block(session, argv, reply)
        waiting.add_done_callback(on_unblocked)
        self._waiting.add(waiting)

    def cancel_blocked_commands(self) -> None:
        """Cancels the blocked commands forwarded by other nodes when this node stops being the primary."""
        for waiting in self._waiting:
            waiting.cancel()

    def _send_reply(self, sender: int, number: int, protocol: int, reply: Reply) -> None:
        command = encode(ForwardedReply(sender, number, encode_reply(reply, protocol)))
        if len(command) > COMMAND_BYTES_MAX:
            command = encode(ForwardedReply(sender, number, encode_reply(CommandError(REPLY_TOO_LONG), protocol)))

        async def propose_reply() -> None:
            with contextlib.suppress(ReplicaError):  # The sender gives up when the epoch changes.
                await self._replica.propose(command, timeout_s=QUORUM_TIMEOUT_S)

        self._journal.call_when_replicated(lambda: self._journal.spawn(propose_reply()))

    # ---- Pub/Sub

    @property
    def has_remote_subscribers(self) -> bool:
        state = self._state
        return state.roles.role in DELEGATES or bool(state.subscribed_members - {self._replica.member_id})

    def ensure_pubsub_interest(self, view: ClusterView) -> bool:
        if self._replica.member_id in self._state.subscribed_members and not self._is_withdrawing:
            return True
        if not self._awaiting_interest:
            self._journal.spawn(self._announce_for_waiting_clients())
        self._awaiting_interest.append(view)
        return False

    async def _announce_for_waiting_clients(self) -> None:
        is_announced = await self._announce_pubsub_interest(has_subscribers=True)
        views, self._awaiting_interest = self._awaiting_interest, []
        for view in views:
            view.refusal = "" if is_announced else NO_MAJORITY_ERROR
        self._state.node.retry_paused_commands()

    async def _announce_pubsub_interest(self, *, has_subscribers: bool) -> bool:
        """Returns whether the announcement is known to be committed."""
        entry = SetPubSubInterest(self._replica.member_id, has_subscribers)
        try:
            await self._replica.propose(encode(entry), timeout_s=QUORUM_TIMEOUT_S)
        except ReplicaError:
            return False
        return True

    async def run(self) -> None:
        """Keeps the replicated record of whether this node has subscribers up to date."""
        state = self._state
        channels = self._state.node.channels
        member = self._replica.member_id
        while True:
            await asyncio.sleep(aligned_delay_s(POLL_INTERVAL_S))
            has_subscribers = bool(channels.plain.subscribers or channels.patterns.subscribers)
            is_announced = member in state.subscribed_members
            if state.roles.role is not Role.PRIMARY and has_subscribers != is_announced:
                self._is_withdrawing = not has_subscribers
                await self._announce_pubsub_interest(has_subscribers=has_subscribers)
                self._is_withdrawing = False

    # ---- redirections

    def refresh_slot_map(self, view: ClusterView) -> None:
        """Brings this node's slot map up to date before a client is redirected."""
        self._awaiting_slot_map.append(view)
        if len(self._awaiting_slot_map) == 1:
            self._journal.spawn(self._await_read_barriers())

    async def _await_read_barriers(self) -> None:
        while self._awaiting_slot_map:
            views = tuple(self._awaiting_slot_map)
            try:
                await self._replica.read_barrier(timeout_s=QUORUM_TIMEOUT_S)
                error_message = ""
            except ReplicaError:
                error_message = NO_MAJORITY_ERROR
            for view in views:
                view.is_informed = True
                view.refusal = error_message
            del self._awaiting_slot_map[: len(views)]
            self._state.node.retry_paused_commands()
