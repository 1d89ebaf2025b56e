"""`orrery broker`: manages topics, groups and queues, and produces and consumes records.

All commands except those for queues work with any Kafka-compatible cluster.
"""

import argparse
from functools import partial
from importlib import import_module

from plugin.arguments import Actions, add_addresses_option, add_data_dir, add_subcommand_parser

BOOTSTRAP = "--bootstrap", "ORRERY_KAFKA_BOOTSTRAP", "bootstrap brokers"
ENDPOINTS = "--endpoints", "ORRERY_BROKER_ENDPOINTS", "gRPC ports of brokers"
"""The option, the environment variable and the help text of each kind of address."""
MODULES = {"topic": "topics", "group": "groups", "queue": "queues", "produce": "console", "consume": "console"}
"""The module for each subcommand. It has one function per action, which takes the options as keyword arguments."""


def add_arguments(broker: argparse.ArgumentParser) -> None:
    """Adds the subcommands and options of `orrery broker` to the parser."""
    subjects = broker.add_subparsers(dest="subject", metavar="topic|group|produce|consume|queue", required=True)
    _add_topic_commands(subjects)
    _add_group_commands(subjects)
    _add_record_commands(subjects)
    _add_queue_commands(subjects)


def _add_subject(subjects: Actions, name: str, text: str, actions: str) -> Actions:
    return subjects.add_parser(name, help=text).add_subparsers(dest="action", metavar=actions, required=True)


def _add_command(
    parent: Actions, name: str, text: str, name_metavar: str = "", addresses: tuple[str, str, str] = BOOTSTRAP
) -> argparse.ArgumentParser:
    """Adds a command. With `name_metavar`, the command takes a name as its positional argument."""
    command = add_subcommand_parser(parent, name, text)
    add_addresses_option(command, *addresses)
    add_data_dir(command)
    if name_metavar:
        command.add_argument("name", metavar=name_metavar)
    return command


def _add_topic_commands(subjects: Actions) -> None:
    actions = "create|list|describe|alter|delete"
    topic = _add_subject(subjects, "topic", "create, inspect, alter and delete topics", actions)
    create = _add_command(topic, "create", "create a topic", "TOPIC")
    create.add_argument(
        "--partitions", metavar="N", type=int, default=-1, help="number of partitions (default: the broker's setting)"
    )
    _add_command(topic, "list", "list all topics")
    _add_command(topic, "describe", "show a topic's partitions, leaders, offsets and configuration", "TOPIC")
    alter = _add_command(topic, "alter", "add partitions to a topic or change its configuration", "TOPIC")
    alter.add_argument(
        "--partitions", metavar="N", type=int, help="new total number of partitions; it can only increase"
    )
    alter.add_argument("--unset", metavar="KEY", action="append", default=[], help="reset a setting to its default")
    for command in (create, alter):
        command.add_argument(
            "--set", metavar="KEY=VALUE", dest="configs", action="append", default=[], help="e.g. retention.ms=60000"
        )
    _add_command(topic, "delete", "delete topics and their records").add_argument("names", metavar="TOPIC", nargs="+")


def _add_group_commands(subjects: Actions) -> None:
    group = _add_subject(subjects, "group", "manage consumer groups and show their lag", "list|describe|reset|delete")
    _add_command(group, "list", "list all groups")
    _add_command(group, "describe", "show a group's members, offsets and lag", "GROUP")
    reset = _add_command(group, "reset", "reset the offsets of a group that has no members", "GROUP")
    reset.add_argument("--topic", required=True)
    reset.add_argument("--to", metavar="earliest|latest|OFFSET", required=True, help="new offset for all partitions")
    _add_command(group, "delete", "delete empty groups").add_argument("names", metavar="GROUP", nargs="+")


def _add_record_commands(subjects: Actions) -> None:
    produce = _add_command(subjects, "produce", "produce one record per line of standard input")
    produce.add_argument("topic", metavar="TOPIC")
    produce.add_argument(
        "--key", metavar="SEPARATOR", help="separator between key and value (default: records have no key)"
    )
    consume = _add_command(subjects, "consume", "print a topic's records, in order within each partition")
    consume.add_argument("topic", metavar="TOPIC")
    consume.add_argument("--from", metavar="earliest|latest|OFFSET", dest="start", default="earliest")
    consume.add_argument("--count", metavar="N", type=int, help="stop after N records")
    consume.add_argument("-f", "--follow", action="store_true", help="keep waiting for new records")


def _add_queue_commands(subjects: Actions) -> None:
    actions = "create|list|send|receive|peek|dead|redrive|move|moves|cancel-move|tag|purge|delete"
    queue = _add_subject(subjects, "queue", "manage queues, messages and dead letters", actions)
    add_queue_command = partial(_add_command, queue, addresses=ENDPOINTS)
    create = add_queue_command("create", "create a queue", "QUEUE")
    create.add_argument("--lease", metavar="S", type=float, help="lease duration in seconds")
    create.add_argument(
        "--deliveries",
        metavar="N",
        type=int,
        help="maximum deliveries before dead-lettering (default: 10 with --dead-letter-queue, otherwise 0: no limit)",
    )
    create.add_argument("--ttl", metavar="S", type=float, help="message time to live in seconds")
    create.add_argument("--max", metavar="N", type=int, help="maximum number of messages in the queue")
    create.add_argument("--dead-letter-queue", metavar="QUEUE", help="move dead letters to this queue")
    create.add_argument("--drop-expired", action="store_true", help="delete expired messages without dead-lettering")
    create.add_argument("--group-batches", action="store_true", help="lease several messages of a group at once")
    add_queue_command("list", "list all queues with their message counts by state")
    send = add_queue_command("send", "send each argument, or each line of standard input, as a message", "QUEUE")
    send.add_argument("bodies", metavar="BODY", nargs="*")
    send.add_argument("--group", default="", help="message group, delivered in order, one at a time")
    send.add_argument("--priority", metavar="0..9", type=int, default=0, help="9 is delivered first")
    send.add_argument("--delay", metavar="S", type=float, default=0.0, help="delivery delay in seconds")
    send.add_argument(
        "--deduplicate", action="store_true", help="drop a message if the same body was sent in the last five minutes"
    )
    receive = add_queue_command("receive", "print and acknowledge messages", "QUEUE")
    receive.add_argument("--count", metavar="N", type=int, help="stop after N messages (default: when none is ready)")
    receive.add_argument("-f", "--follow", action="store_true", help="keep waiting for new messages")
    add_queue_command(
        "peek", "print ready messages without hiding them; this counts as a delivery", "QUEUE"
    ).add_argument("--count", metavar="N", type=int, default=10, help="maximum number of messages (default: 10)")
    add_queue_command("dead", "list dead letters and their reasons", "QUEUE")
    add_queue_command("redrive", "return dead letters to the queue", "QUEUE").add_argument(
        "ids", metavar="ID", type=int, nargs="*", help="message IDs (default: all)"
    )
    move = add_queue_command("move", "start a task that moves all messages to another queue", "QUEUE")
    move.add_argument("--to", metavar="QUEUE", default="", help="default: the queue that dead-lettered each message")
    move.add_argument("--rate", metavar="N", type=int, default=0, help="maximum messages per second")
    add_queue_command("moves", "list the recent move tasks", "QUEUE")
    add_queue_command("cancel-move", "cancel the running move task", "QUEUE")
    tag = add_queue_command("tag", "set or remove tags, and print all tags", "QUEUE")
    tag.add_argument("tags", metavar="NAME=VALUE", nargs="*")
    tag.add_argument("--remove", metavar="NAME", action="append", default=[], help="remove this tag")
    add_queue_command("purge", "delete all messages except dead letters", "QUEUE").add_argument(
        "--dead", action="store_true", help="delete the dead letters instead"
    )
    add_queue_command("delete", "delete a queue and its messages", "QUEUE")


def run(
    subject: str,
    json: bool,
    data_dir: str,
    action: str = "",
    bootstrap: str | None = None,
    endpoints: str | None = None,
    **options: object,
) -> int:
    """Runs the selected `orrery broker` subcommand and returns the exit status."""
    import asyncio
    from contextlib import closing

    from plugin.connection import resolve_service
    from plugin.errors import OperatorError
    from runtime.real import SystemClock, SystemRandomness
    from services.broker.wire.client import BrokerResponseError, NoResponseError

    module = import_module(f"{__package__}.{MODULES[subject]}")
    command = action or subject  # `produce` and `consume` have no action.
    function_name = "show_all" if command == "list" else command.replace("-", "_")
    run_action = getattr(module, function_name)

    async def run_kafka_command() -> None:
        from services.broker.operations.client import BrokerClient

        option, variable, _ = BOOTSTRAP
        net, addresses = resolve_service(variable, bootstrap, data_dir, service="broker", option=option)
        with closing(BrokerClient(net, SystemClock(), addresses)) as client:
            try:
                await run_action(client, as_json=json, **options)
            except (BrokerResponseError, NoResponseError) as error:
                raise OperatorError(str(error)) from error

    async def run_queue_command() -> None:
        from cluster.clients.queue import QueueError, Queues

        option, variable, _ = ENDPOINTS
        net, addresses = resolve_service(variable, endpoints, data_dir, service="broker", option=option)
        async with Queues(addresses, clock=SystemClock(), random=SystemRandomness(), net=net) as queues:
            try:
                await run_action(queues, as_json=json, **options)
            except QueueError as error:
                raise OperatorError(str(error)) from error

    asyncio.run(run_queue_command() if subject == "queue" else run_kafka_command())
    return 0
