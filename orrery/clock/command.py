"""`orrery clock`: prints and advances the time of a cluster's data. See docs/clock.md.

A restart or a restore keeps the stored deadlines. TTL checks and Kafka's sessions get their full timeout again. So do
Kafka's open transactions after a restart, but a restore aborts them.
"""

import argparse
from datetime import UTC, datetime

import msgspec

from cluster.clock.messages import ClockReading, format_offset
from orrery.cli.commands import confirm
from orrery.clock import client
from plugin.arguments import add_data_dir
from plugin.local.nodes import cluster_nodes, report_held_deliveries
from plugin.local.state import ClusterDirectory


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the subcommands of `orrery clock`."""
    command.epilog = "Example: orrery clock advance 15m"
    actions = command.add_subparsers(dest="action", metavar="ACTION", required=True)
    advance = actions.add_parser(
        "advance",
        help="move the clock forward, and expire what is then due",
        description="Move the clock forward, and expire what is then due. It cannot be moved back.",
    )
    advance.add_argument("duration", metavar="DURATION", help="such as 90s, 15m, 1h30m or 7d")
    advance.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    show = actions.add_parser("show", help="print the cluster's time", description="Print the cluster's time.")
    for action in (advance, show):
        action.add_argument("--json", dest="as_json", action="store_true", help="print JSON")
        add_data_dir(action, "the cluster's directory")


def run(action: str, data_dir: str, as_json: bool, duration: str = "", yes: bool = False) -> int:
    """Runs `orrery clock ACTION`. Raises OperatorError."""
    if action == "show":
        reading = client.read(data_dir)
        print(msgspec.json.encode(reading).decode() if as_json else _describe_time(reading))
        return 0
    seconds = client.parse_seconds(duration)
    directory = ClusterDirectory(data_dir)
    state = client.require_adjustable_cluster(directory)
    warning = f"This expires the data in {directory.root} that is due within {duration}. The clock cannot go back."
    if not confirm(warning, yes=yes or state.is_temporary):
        return 1
    result = client.advance(data_dir, seconds)
    report_held_deliveries(state)
    specs = [node.service for node in cluster_nodes(state)]
    real_time = {spec.name: spec.real_time_uses for spec in specs if spec.real_time_uses}
    result.real_time.update(real_time)
    if as_json:
        print(msgspec.json.encode(result).decode())
        return 0
    print(_describe_time(result))
    if result.pending:
        print(f"Still being delivered: {', '.join(result.pending)}.")
    if result.capped:
        print(f"More runs were due than one advance starts, so advance in smaller steps: {', '.join(result.capped)}.")
    for sentence in result.describe_real_time():
        print(sentence)
    return 0


def _describe_time(reading: ClockReading) -> str:
    now = datetime.fromtimestamp(reading.now, UTC)
    return f"The cluster's time is {now:%Y-%m-%d %H:%M:%S} UTC, {format_offset(reading.offset_s)} ahead of real time."
