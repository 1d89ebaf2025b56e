"""Scenarios of the notifications service, and the safety mechanisms that `--without` disables."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import Any
from unittest.mock import patch

from cluster.delivery import DeliveryFailed, TargetSender
from cluster.replica.shards import Shard
from lab.sim.cluster import SimCluster
from lab.sim.faults.schedule import inject_swarm_faults
from lab.sim.histories import HistoryCollection
from lab.sim.scenario_config import GuaranteeViolation, Patch, ScenarioConfig, liveness_deadline
from net.s3.signature import Credentials
from runtime import Runtime
from runtime.sim import SimHost, SimLimits, SwarmOptions, World
from services.notifications.mail.inbox import Inbox
from services.notifications.mail.state import CHUNK, AddMessage
from services.notifications.simulation.client import Client
from services.notifications.simulation.workload import NotificationsWorkload, Worker
from services.notifications.sns import commands, signing
from services.notifications.sns.delivery_policy import DeliveryPolicy
from services.notifications.sns.dispatcher import Dispatcher
from services.notifications.sns.filter_policy import FilterPolicy
from services.notifications.sns.records import Subscription
from services.notifications.sns.sending import MessageSender
from services.notifications.sns.state import DELIVERY, MESSAGE, REFERENCES, SnsState

PAUSE_S_MAX = 0.8
STEADY_S = 2.0
FAULTS_S = 15.0
RECOVERY_S_MAX = 900.0
CLEAN_UP_S_MAX = 100


class NotificationsCluster(SimCluster):
    """The notifications nodes and their brokers. Its leader is that of the SNS group."""

    async def leader(self) -> SimHost | None:
        for host in self.hosts_of_service("notifications"):
            is_running = host.process and host.name in self.services
            if is_running and self.services[host.name].store.shard.replica.leadership.is_self:
                return host
        return None

    async def run_client(self, work: Worker, runtime: Runtime) -> None:
        addresses: dict[str, list[str]] = {}
        for node in self.nodes.values():
            for port in node.service.ports:
                port_name = f"{node.service.name}.{port}".removesuffix(".client")
                addresses.setdefault(port_name, []).append(node.address(port))
        await work(Client(runtime, runtime.net, addresses, Credentials("root", "simulated")))

    def has_stored_messages(self) -> bool:
        """Returns whether any replica still has a record of a message, a delivery or a mail's content."""
        services = [self.services[host.name] for host in self.hosts_of_service("notifications")]
        prefixes = [(service.store.shard.state, key) for service in services for key in (MESSAGE, REFERENCES, DELIVERY)]
        prefixes += [(service.mail.inbox.shard.state, CHUNK) for service in services]
        for state, prefix in prefixes:
            prefix_end = bytes([prefix[0] + 1])
            if next(state.scan(prefix, prefix_end), None):
                return True
        return False


def _wrap(owner: object, name: str, wrapper: Callable[..., Any]) -> AbstractContextManager[object]:
    """Replaces a method with `wrapper`, whose first argument is the original."""
    original = getattr(owner, name)
    return patch.object(owner, name, lambda *arguments, **options: wrapper(original, *arguments, **options))


async def _fail_over(cluster: NotificationsCluster) -> None:
    """Restarts a broker, and then crashes all notifications nodes while deliveries and an upload are unfinished."""

    async def stall_last_step(propose: Callable[..., Any], shard: object, command: object) -> Any:
        completes_chunked_upload = isinstance(command, AddMessage) and command.number > 0
        if isinstance(command, commands.RecordAttempts) or completes_chunked_upload:
            await asyncio.Event().wait()
        return await propose(shard, command)

    cluster.world.host("broker-1").kill()
    await asyncio.sleep(STEADY_S)
    cluster.boot_all()
    await asyncio.sleep(2 * STEADY_S)
    with _wrap(Shard, "propose", stall_last_step):
        await asyncio.sleep(2 * STEADY_S)
        while not cluster.services["notifications-1"].mail.inbox.shard.state.uploads:  # noqa: ASYNC110 - no event
            await asyncio.sleep(STEADY_S)
        for host in cluster.hosts_of_service("notifications"):
            host.crash()


async def run_scenario(
    plan: Callable[[NotificationsCluster], Awaitable[None]], brokers: int, world: World, histories: HistoryCollection
) -> None:
    """Runs the workload under the faults of `plan`, and then checks the targets and the replicas."""
    notifications = {
        "notifications.snapshot_log_bytes": world.random.choice((32 << 10, 64 << 20)),
        "notifications.snapshot_trailing_entries": world.random.choice((0, 5000)),
    }
    workload = NotificationsWorkload(histories.new_recorder("messages", "register"), "simulated", PAUSE_S_MAX)
    workers = {f"client-{number}": work for number, work in enumerate(workload.workers, 1)}
    settings = {"notifications": notifications, "broker": {"broker.shards": 1}}
    cluster = NotificationsCluster(world, {"notifications": 3, "broker": brokers}, (*workers, "endpoints"), settings)

    async def serve_endpoints(runtime: Runtime) -> None:
        await workload.start_endpoints(runtime, "endpoints:8080")
        await asyncio.Event().wait()

    world.host("endpoints").boot(serve_endpoints)
    cluster.boot_all()
    async with liveness_deadline(world, RECOVERY_S_MAX, "the workload has not finished"):
        await world.host("auditor").boot(partial(cluster.run_client, workload.prepare))
        clients = [world.host(name).boot(partial(cluster.run_client, work)) for name, work in workers.items()]
        await asyncio.sleep(STEADY_S)
        await plan(cluster)
        workload.stopping = True
        cluster.heal()
        await asyncio.gather(*clients)
        await world.host("auditor").boot(partial(cluster.run_client, workload.audit))
        delete_mail = partial(cluster.run_client, lambda client: client.delete_all("simulated", (), ()))
        await world.host("auditor").boot(delete_mail)
    cluster.verify_invariants()
    for _ in range(CLEAN_UP_S_MAX):
        await asyncio.sleep(1)
        if not cluster.has_stored_messages():
            return
    raise GuaranteeViolation("a replica still stores delivered messages or the content of deleted mail")


async def _skip_backlogs(run: Callable[..., Any], self: Dispatcher) -> None:
    state = await self._store.shard.read()
    for backlog in state.backlogs.values():
        backlog.first_sequence = state.last_sequence + 1
    await run(self)


async def _ignore_failure(send: Callable[..., Any], *arguments: Any) -> None:
    with suppress(DeliveryFailed):
        await send(*arguments)


async def _send_in_turn(send: Callable[..., Any], self: MessageSender, *arguments: Any) -> Any:
    shared_lock = vars(self).setdefault("turn", asyncio.Lock())
    async with shared_lock:
        return await send(self, *arguments)


@contextmanager
def _one_request_at_a_time() -> Iterator[None]:
    with _wrap(MessageSender, "post", _send_in_turn), _wrap(MessageSender, "send_batch", _send_in_turn):
        yield


async def _acknowledge_early(add: Callable[..., Any], *arguments: Any, **options: Any) -> str:
    await asyncio.wait([asyncio.ensure_future(add(*arguments, **options))], timeout=1)
    return "early"


def _send_with_new_ids(send: Callable[..., Any], self: TargetSender, queue: str, batch: Any, timeout_s: float) -> Any:
    batch = [item._replace(message_id=self._runtime.random.bytes(8).hex()) for item in batch]
    return send(self, queue, batch, timeout_s)


def _send_reversed(send: Callable[..., Any], self: TargetSender, queue: str, batch: Any, *rest: Any) -> Any:
    return send(self, queue, batch[::-1], *rest)


def _keep_messages(delete: Callable[..., Any], self: SnsState, key: bytes) -> None:
    if not key.startswith(MESSAGE):
        delete(self, key)


SAFEGUARDS: Mapping[str, Patch] = {
    "resume_backlogs": lambda: _wrap(Dispatcher, "run", _skip_backlogs),
    "retry_queues": lambda: _wrap(TargetSender, "send_to_sqs", _ignore_failure),
    "retry_endpoints": lambda: patch.object(DeliveryPolicy, "delay_s", lambda *_: None),
    "subscription_dead_letters": lambda: patch.object(Subscription, "dead_letter_queue", ""),
    "independent_subscriptions": _one_request_at_a_time,
    "filter_policies": lambda: patch.object(FilterPolicy, "matches", lambda *_: True),
    "batch_order": lambda: _wrap(TargetSender, "send_to_sqs", _send_reversed),
    "topic_deduplication": lambda: patch.object(commands, "_find_original", lambda *_: None),
    "queue_deduplication": lambda: _wrap(TargetSender, "send_to_sqs", _send_with_new_ids),
    "inbox_deduplication": lambda: _wrap(Inbox, "add", lambda add, *arguments, **_: add(*arguments)),
    "delete_delivered": lambda: _wrap(SnsState, "delete", _keep_messages),
    "store_mail_first": lambda: _wrap(Inbox, "add", _acknowledge_early),
    "abort_uploads": lambda: patch.object(Inbox, "clean_up", lambda _: asyncio.Event().wait()),
}
"""The patch that disables each safeguard. The patches inject these bugs:

- `resume_backlogs`: A new SNS leader skips the pending deliveries.
- `retry_queues`: A delivery to a queue is recorded although the broker is unreachable.
- `retry_endpoints`: A delivery to an HTTP endpoint ends after its first failed attempt.
- `subscription_dead_letters`: An undeliverable message is discarded despite a redrive policy.
- `independent_subscriptions`: Subscriptions wait for each other's attempts.
- `filter_policies`: A filter policy accepts every message.
- `batch_order`: A queue receives a batch in reverse order.
- `topic_deduplication`: A FIFO topic stores a repeated message again.
- `queue_deduplication`: A repeated delivery to a FIFO queue has a new ID.
- `inbox_deduplication`: A repeated delivery to the inbox is stored again.
- `delete_delivered`: A message stays stored after its last delivery.
- `store_mail_first`: Mail is acknowledged before it is committed.
- `abort_uploads`: The chunks of an interrupted upload are never deleted.
"""

KEY = b"".join((2**1024 - offset).to_bytes(signing.PRIME_BYTES) for offset in (105, 179))
"""A fixed signing key of two known primes. The library's keys do not depend on the seed, so traces would differ."""
_configure = partial(
    ScenarioConfig,
    limits=SimLimits(virtual_s_max=1200.0),
    safeguards=SAFEGUARDS,
    always=lambda: patch.object(signing, "generate_key", lambda: KEY),
)
_inject_faults = partial(inject_swarm_faults, for_s=FAULTS_S)
SETTINGS = {
    "notifications": _configure(partial(run_scenario, _inject_faults, 3)),
    "notifications-failover": _configure(partial(run_scenario, _fail_over, 1), options=SwarmOptions()),
}
"""The configuration of each simulation scenario, by scenario name."""
