"""`orrery scheduler` adds, lists, pauses and deletes schedules, and shows their runs."""

import argparse
from collections.abc import Mapping, Sequence
from json import dumps
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from plugin.arguments import add_data_dir, add_subcommand_parser
from plugin.errors import OperatorError
from runtime.terminal import escape_unprintable, print_rows

PATH = "/v1/scheduler/schedules"
_ACTIONS = {
    "show": ("GET", "", "print the definition of a schedule"),
    "runs": ("GET", "/runs", "list the upcoming and past runs of a schedule"),
    "run": ("POST", "/runs", "start an additional run now"),
    "pause": ("POST", "/pause", "stop starting runs"),
    "resume": ("POST", "/resume", "continue a paused schedule"),
    "delete": ("DELETE", "", "delete a schedule with its pending runs and history"),
}
"""The HTTP method, path suffix and help text of each action that takes only a name."""


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the subcommands and their arguments."""
    actions = command.add_subparsers(dest="action", metavar="|".join(["add", "list", *_ACTIONS]), required=True)
    add = add_subcommand_parser(actions, "add", "create or replace a schedule")
    add.add_argument("name", metavar="NAME", help="the name of the schedule")
    add.add_argument("expression", metavar="WHEN", help='"0 3 * * *", "every 30s" or "at 2030-01-31T09:00"')
    target = add.add_mutually_exclusive_group(required=True)
    target.add_argument("--post", metavar="URL", help="send a POST request")
    target.add_argument("--get", metavar="URL", help="send a GET request")
    target.add_argument("--queue", metavar="NAME", help="send a message to a queue")
    target.add_argument("--topic", metavar="NAME", help="append a record to a topic")
    target.add_argument("--sns-topic", dest="sns", metavar="NAME", help="publish a message to an SNS topic")
    add.add_argument("--body", metavar="TEXT", help="the request body or message")
    add.add_argument("--header", metavar="NAME:VALUE", action="append", help="a request header (repeatable)")
    add.add_argument("--secret-file", metavar="FILE", help="sign requests with the key in this file")
    add.add_argument("--time-zone", metavar="ZONE", help="an IANA time zone (default: UTC)")
    add.add_argument("--start", dest="start_time", metavar="TIME", help="the earliest due time")
    add.add_argument("--end", dest="end_time", metavar="TIME", help="the latest due time")
    add.add_argument("--overlap", choices=("allow", "wait", "skip"), help="if a run is still pending (default: allow)")
    add.add_argument("--missed", choices=("once", "all", "skip"), help="for runs missed in an outage (default: once)")
    add.add_argument("--timeout", dest="timeout_s", metavar="SECONDS", type=int, help="per attempt (default: 30)")
    add.add_argument("--attempts", dest="attempts_max", metavar="N", type=int, help="per run (default: 10)")
    add.add_argument("--dead-letter", metavar="QUEUE", help="the queue that receives failed runs")
    add_data_dir(add)
    listing = add_subcommand_parser(actions, "list", "list schedules with their next run")
    listing.add_argument("name", metavar="PREFIX", nargs="?", default="", help="list only names with this prefix")
    add_data_dir(listing)
    for action, (_, _, text) in _ACTIONS.items():
        parser = add_subcommand_parser(actions, action, text)
        parser.add_argument("name", metavar="NAME", help="the name of the schedule")
        add_data_dir(parser)


def run(action: str, name: str, data_dir: str, *, json: bool, **options: Any) -> int:
    """Runs a subcommand and returns its exit code. Raises OperatorError."""
    from plugin.local.nodes import report_held_deliveries
    from plugin.local.state import ClusterDirectory
    from plugin.service_api import request_blocking

    path = f"{PATH}/{quote(name, safe='')}"
    result: Any
    if action == "list":
        result = []
        token = ""
        while True:
            query = urlencode({"prefix": name, "page_token": token})
            page = request_blocking("scheduler", data_dir, f"{PATH}?{query}")
            result += page["schedules"]
            token = page["next_page_token"]
            if not token:
                break
    elif action == "add":
        result = request_blocking("scheduler", data_dir, path, _schedule_json(options), "PUT")
    else:
        method, suffix, _ = _ACTIONS[action]
        body: dict[str, object] | None = {} if method == "POST" else None
        result = request_blocking("scheduler", data_dir, path + suffix, body, method)
        if action == "runs":
            result = result["runs"]
    _print_result(action, name, result, json=json)
    report_held_deliveries(ClusterDirectory(data_dir).require_state())
    return 0


def _print_result(action: str, name: str, result: Any, *, json: bool) -> None:
    if json or action == "show":
        print(dumps(result, indent=None if json else 2))
    elif action == "list":
        columns = {
            "name": "name",
            "when": "expression",
            "zone": "time_zone",
            "next": "next",
            "target": "target_summary",
        }
        schedules = [schedule | {"next": _next_run(schedule)} for schedule in result]
        _print_table(schedules, columns, "there are no schedules")
    elif action == "runs":
        columns = {"due": "due_time", "state": "state", "attempts": "attempts", "error": "error"}
        _print_table(result, columns, "there are no runs")
    elif action == "run":
        print(f"started {result['id']}")
    elif action == "delete":
        print(f"deleted {name}")
    else:
        print(f"{name}: next run: {_next_run(result)}")


def _schedule_json(options: Mapping[str, Any]) -> dict[str, object]:
    fields = ("expression", "body", "time_zone", "start_time", "end_time", "overlap", "missed")
    schedule = {key: options[key] for key in (*fields, "timeout_s", "attempts_max") if options[key] is not None}
    if options["dead_letter"]:
        schedule["dead_letter"] = {"queue": {"name": options["dead_letter"]}}
    return schedule | {"target": _target_json(options)}


def _target_json(options: Mapping[str, Any]) -> dict[str, object]:
    for kind in ("queue", "topic", "sns"):
        if options[kind] is not None:
            if options["header"] or options["secret_file"]:
                raise OperatorError("--header and --secret-file require --post or --get")
            return {kind: {"name": options[kind]}}
    headers = [header.partition(":") for header in options["header"] or ()]
    if not all(colon for _, colon, _ in headers):
        raise OperatorError("--header takes NAME:VALUE")
    try:
        secret = Path(options["secret_file"]).read_text("utf-8").strip() if options["secret_file"] else ""
    except (OSError, UnicodeError) as error:
        raise OperatorError(f"cannot read {options['secret_file']}: {error}") from error
    method = "get" if options["post"] is None else "post"
    header_values = {name: value.strip() for name, _, value in headers}
    return {"http": {"url": options[method], "method": method.upper(), "secret": secret, "headers": header_values}}


def _next_run(schedule: Mapping[str, Any]) -> str:
    if schedule["next_run_time"]:
        return str(schedule["next_run_time"])
    return "paused" if schedule["paused"] else "none"


def _print_table(items: Sequence[Mapping[str, Any]], columns: Mapping[str, str], empty: str) -> None:
    rows = [{head: escape_unprintable(str(item[field])) for head, field in columns.items()} for item in items]
    if rows:
        print_rows(rows, as_json=False)
    else:
        print(empty)
