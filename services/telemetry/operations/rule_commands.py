"""`orrery telemetry rules` lists, uploads and deletes rules, and `orrery telemetry alerts` lists active alerts."""

from collections.abc import Mapping, Sequence
from json import dumps
from pathlib import Path
from typing import Any
from urllib.parse import quote

from plugin.arguments import Actions, add_data_dir, add_subcommand_parser
from plugin.errors import OperatorError
from runtime.terminal import escape_unprintable, print_error, print_rows

ACTIONS = ("rules", "alerts")


def add_arguments(actions: Actions) -> None:
    """Declares the `rules` and `alerts` subcommands and their arguments."""
    rules = add_subcommand_parser(actions, "rules", "list alerting and recording rules, or change a rule file")
    change = rules.add_mutually_exclusive_group()
    change.add_argument("--load", metavar="FILE", help="upload a rule file, replacing the one with the same base name")
    change.add_argument("--show", metavar="NAME", help="print an uploaded file")
    change.add_argument("--delete", metavar="NAME", help="delete an uploaded file and resolve its alerts")
    add_data_dir(rules)
    add_data_dir(add_subcommand_parser(actions, "alerts", "list pending and firing alerts"))


def run(
    action: str,
    data_dir: str,
    *,
    json: bool,
    load: str | None = None,
    show: str | None = None,
    delete: str | None = None,
) -> int:
    """Runs the rule subcommand `action`, one of `ACTIONS`, and returns its exit code. Raises OperatorError."""
    if load is not None:
        name = _call_rule_file_api(data_dir, Path(load).name, "PUT", {"text": _read_file(load)})["name"]
        print(dumps({"loaded": name}) if json else f"loaded {name}")
    elif delete is not None:
        _call_rule_file_api(data_dir, delete, "DELETE")
        print(dumps({"deleted": delete}) if json else f"deleted {delete}")
    elif show is not None:
        file = _call_rule_file_api(data_dir, show, "GET")
        lines = map(escape_unprintable, file["text"].splitlines())
        print(dumps(file) if json else "\n".join(lines))
    else:
        _list(action, data_dir, json=json)
    return 0


def _read_file(path: str) -> str:
    try:
        return Path(path).read_text("utf-8")
    except (OSError, UnicodeError) as error:
        raise OperatorError(f"cannot read {path}: {error}") from error


def _call_rule_file_api(data_dir: str, name: str, method: str, body: object = None) -> Any:
    from plugin.service_api import request_blocking

    target = f"/v1/telemetry/rule-files/{quote(name.removeprefix('api:'), safe='')}"
    return request_blocking("telemetry", data_dir, target, body, method)


def _list(action: str, data_dir: str, *, json: bool) -> None:
    from plugin.service_api import request_blocking

    response = request_blocking("telemetry", data_dir, f"/api/v1/{action}")
    for warning in response.get("warnings", ()):
        print_error(f"warning: {warning}")
    if action == "rules":
        items = response["data"]["groups"]
        to_rows = _rule_rows
        empty_message = "no rules are loaded"
    else:
        items = response["data"]["alerts"]
        to_rows = _alert_rows
        empty_message = "no alerts are pending or firing"
    if json:
        print(dumps(items))
    elif items:
        print_rows([_escaped(row) for row in to_rows(items)], as_json=False)
    else:
        print(empty_message)


def _escaped(row: Mapping[str, str]) -> dict[str, str]:
    return {name: escape_unprintable(text) for name, text in row.items()}


def _rule_rows(items: Sequence[Mapping[str, Any]]) -> list[dict[str, str]]:
    rows = []
    for group in items:
        rows += [_rule_row(group, rule) for rule in group["rules"]]
    return rows


def _rule_row(group: Mapping[str, Any], rule: Mapping[str, Any]) -> dict[str, str]:
    return {
        "file": group["file"],
        "group": group["name"],
        "rule": rule["name"],
        "state": rule.get("state", "recording"),
        "health": rule.get("lastError", rule["health"]),
    }


def _alert_rows(items: Sequence[Mapping[str, Any]]) -> list[dict[str, str]]:
    return [
        {
            "alert": alert["labels"]["alertname"],
            "state": alert["state"],
            "since": alert["activeAt"][:19] + "Z",
            "value": f"{float(alert['value']):.6g}",
            "labels": " ".join(f"{name}={value}" for name, value in alert["labels"].items() if name != "alertname"),
            "summary": alert["annotations"].get("summary", ""),
        }
        for alert in items
    ]
