"""`orrery fault`: adds, lists and removes fault rules. See docs/faults.md."""

import argparse
import json
import re
from collections import defaultdict
from collections.abc import Callable
from typing import Any

import msgspec

from cluster.pipeline.faults.distribution import RuleList
from cluster.pipeline.faults.messages import DURATION_S_MAX, NewRule
from cluster.pipeline.faults.rule import KINDS, SYNTAX, Rule
from cluster.pipeline.request_pattern import RequestPattern
from orrery.faults import formatting
from orrery.faults.alternatives import describe_missed_alternatives
from orrery.faults.client import FaultClient, local_client
from orrery.faults.misses import describe_miss
from orrery.requests.cluster_log import remote_nodes
from plugin.arguments import add_data_dir
from plugin.errors import OperatorError
from plugin.local.nodes import require_running_cluster
from plugin.local.state import ClusterDirectory
from runtime.durations import parse_duration
from runtime.terminal import escape_unprintable, print_error

SEED_MAX = 2**63 - 1


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the subcommands of `orrery fault`."""
    command.epilog = "Example: orrery fault add 'dynamodb:UpdateItem:orders#1 drop-response'"
    actions = command.add_subparsers(dest="action", metavar="ACTION", required=True)

    def add_action(name: str, text: str) -> argparse.ArgumentParser:
        action: argparse.ArgumentParser = actions.add_parser(
            name, help=text, description=f"{text[0].upper()}{text[1:]}."
        )
        action.add_argument("--json", dest="as_json", action="store_true", help="print JSON")
        action.add_argument("--admin", metavar="HOST:PORT,...", help="the admin ports of another cluster's nodes")
        add_data_dir(action, "the cluster's directory")
        return action

    add = add_action("add", "add a rule that makes the matching requests fail")
    add.epilog = f"The faults are {', '.join(KINDS)}. `orrery fault kinds` lists those of each operation."
    add.add_argument("words", nargs="+", metavar="RULE", help=f"{SYNTAX}, such as 's3:PutObject#1 error=SlowDown'")
    add.add_argument(
        "--probability",
        metavar="P",
        type=float,
        default=1.0,
        help="the fraction of the matching requests that get the fault (default: 1)",
    )
    add.add_argument("--seed", metavar="N", type=int, help="with --probability, select the same requests in each run")
    add.add_argument("--for", dest="duration", metavar="DURATION", help="remove the rule after this time, such as 5m")
    add_action("list", "list the rules, with their numbers of matches and hits")
    add_action("remove", "remove a rule").add_argument("rule_id", metavar="RULE_ID", help="as in `orrery fault list`")
    add_action("clear", "remove all rules, and end the delays that are in progress")
    add_action("kinds", "list the operations of a running cluster, and their faults and errors").add_argument(
        "pattern",
        nargs="?",
        metavar="PROTOCOL[:OPERATION]",
        help="a glob pattern, such as sqs or 's3:Put*' (default: a summary of each protocol)",
    )


def run(action: str, admin: str | None, data_dir: str, **options: Any) -> int:
    """Runs `orrery fault ACTION`. Raises OperatorError."""
    if action == "add":
        as_json = options.pop("as_json")
        new_rule = _parse_rule(**options)
        client = _connect(admin, data_dir, reports_down_nodes=True)
        return _add(client, new_rule, as_json=as_json)
    actions: dict[str, Callable[..., int]] = {"list": _list, "remove": _remove, "clear": _clear, "kinds": _kinds}
    client = _connect(admin, data_dir, reports_down_nodes=action == "kinds")
    return actions[action](client, **options)


def _connect(admin: str | None, data_dir: str, *, reports_down_nodes: bool) -> FaultClient:
    if admin:
        return FaultClient(remote_nodes(admin))
    directory = ClusterDirectory(data_dir)
    state = directory.require_state()
    require_running_cluster(directory, state)
    return local_client(directory, state, reports_down_nodes=reports_down_nodes)


def _parse_rule(words: list[str], probability: float, seed: int | None, duration: str | None) -> NewRule:
    try:
        rule = Rule.parse(" ".join(words))
    except ValueError as error:
        raise OperatorError(str(error), code=2) from error
    if not 0 < probability <= 1:
        raise OperatorError("--probability must be above 0 and at most 1", code=2)
    if seed is not None and not 0 <= seed <= SEED_MAX:
        raise OperatorError(f"--seed must be between 0 and {SEED_MAX}", code=2)
    return NewRule(rule.text, probability, seed, None if duration is None else _parse_duration_s(duration))


def _parse_duration_s(text: str) -> float:
    try:
        seconds = parse_duration(text) / 1e9
    except ValueError:
        seconds = 0.0
    if not 0 < seconds <= DURATION_S_MAX:
        hours = DURATION_S_MAX / 3600
        raise OperatorError(f"--for takes a duration up to {hours:g}h, such as 30s or 5m, not {text!r}", code=2)
    return seconds


def _add(client: FaultClient, new: NewRule, *, as_json: bool) -> int:
    added = client.add(new)
    (rule,) = added.rules
    text = escape_unprintable(f"Added fault rule {rule.id} on {', '.join(rule.nodes)}: {rule.rule}")
    _report(added, text, "the rule does not apply to the requests of", as_json=as_json)
    for sentence in describe_missed_alternatives(Rule.parse(new.rule).pattern):
        print_error(f"warning: {sentence}")
    return 0


def _list(client: FaultClient, *, as_json: bool) -> int:
    listed = _require_response(client, client.read())
    text = formatting.format_rules(listed.rules) if listed.rules else "No fault rule was found."
    _report(listed, text, "the list omits the rules and counts of", as_json=as_json)
    return 0


def _remove(client: FaultClient, rule_id: str, *, as_json: bool) -> int:
    if not re.fullmatch("[0-9a-f]{1,32}", rule_id):
        raise OperatorError(f"{rule_id!r} is not the ID of a rule; `orrery fault list` shows the IDs", code=2)
    removed = _require_response(client, client.remove(rule_id))
    if not removed.rules and not removed.failures:
        raise OperatorError(f"there is no rule {rule_id}; `orrery fault list` shows the rules")
    return _report_removal(removed, "the rule may remain on", as_json=as_json)


def _clear(client: FaultClient, *, as_json: bool) -> int:
    return _report_removal(_require_response(client, client.clear()), "rules may remain on", as_json=as_json)


def _kinds(client: FaultClient, pattern: str | None, *, as_json: bool) -> int:
    operations, failures = client.operations()
    _require_response(client, RuleList([], failures))
    formatting.warn_of_failures(failures, "the list omits the operations of")
    if pattern is not None:
        names = defaultdict[str, list[str]](list)
        for entry in operations:
            names[entry.protocol].append(entry.operation)
        try:
            selection = RequestPattern.parse(pattern)._replace(resource="*")
            selection.validate(names)
        except ValueError as error:
            raise OperatorError(str(error), code=2) from error
        operations = [entry for entry in operations if selection.matches(entry.protocol, entry.operation, ())]
    if as_json:
        _print_json(operations)
    elif pattern is None:
        print(formatting.format_protocols(operations))
        print("\n`orrery fault kinds PROTOCOL` lists a protocol's operations and errors.")
    else:
        print(formatting.format_operations(operations))
    return 0


def _require_response(client: FaultClient, result: RuleList) -> RuleList:
    """Returns the result, or raises OperatorError if no node took part."""
    if len(result.failures) == client.node_count:
        cause = ""
        if result.failures:
            name = min(result.failures)
            cause = f" ({name}: {result.failures[name]})"
        raise OperatorError(f"no node took part{cause}; see `orrery status`")
    return result


def _report_removal(removed: RuleList, consequence: str, *, as_json: bool) -> int:
    """Prints the removed rules. Returns the exit code, which is 1 if a node may still have a rule."""
    text = formatting.format_removal(removed.rules) or "No fault rule was found."
    _report(removed, text, consequence, as_json=as_json)
    for status in removed.rules:
        if not status.hits:
            print_error(f"warning: {describe_miss(status.rule, [status])}")
    return 1 if removed.failures else 0


def _report(result: RuleList, text: str, consequence: str, *, as_json: bool) -> None:
    if as_json:
        _print_json(result._asdict())
    else:
        print(text, flush=True)
    formatting.warn_of_failures(result.failures, consequence)
    formatting.warn_of_uncounted_requests(result.rules)


def _print_json(value: object) -> None:
    # Unlike msgspec, this escapes the control characters outside ASCII, which terminals also interpret.
    print(json.dumps(msgspec.to_builtins(value), indent=2), flush=True)
