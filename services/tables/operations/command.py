"""`orrery tables` lists, describes, queries and maintains tables, and mirrors topics to tables."""

import argparse
from datetime import UTC, datetime
from json import dumps
from time import monotonic, sleep
from typing import Any
from urllib.parse import quote, urlencode

from plugin.arguments import add_data_dir, add_subcommand_parser
from plugin.errors import OperatorError
from runtime.terminal import print_rows
from services.tables.mirror.columns import COLUMN_TYPES, split_schema
from services.tables.mirror.definition import DEFAULT_INTERVAL_S, MEMORY_BYTES_MAX
from services.tables.mirror.extra import missing_extra_message

MIRRORS_PATH = "/v1/tables/mirrors"
START_WAIT_S = 30.0
_MIRROR_VERBS = ("start", "list", "status", "stop")
_AS_OF_HELP = "a snapshot ID, branch, tag or ISO 8601 time (default: the current snapshot)"


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the subcommands and their arguments."""
    actions = command.add_subparsers(dest="action", metavar="list|describe|query|mirror|maintain", required=True)
    listing = add_subcommand_parser(actions, "list", "list tables and views")
    listing.add_argument("namespace", metavar="NAMESPACE", nargs="?", default="", help="list only this namespace")
    describe = add_subcommand_parser(actions, "describe", "show a table's columns, statistics, snapshots and files")
    describe.add_argument("table", metavar="TABLE", help="NAMESPACE.NAME")
    describe.add_argument("--as-of", metavar="VERSION", default="", help=_AS_OF_HELP)
    query = add_subcommand_parser(actions, "query", "run a SELECT statement with DuckDB")
    query.add_argument("sql", metavar="SQL", help="the statement, which names tables as NAMESPACE.NAME")
    query.add_argument("--as-of", metavar="VERSION", default="", help=_AS_OF_HELP)
    query.add_argument("--explain", action="store_true", help="also show the files, row groups and columns it read")
    mirror = add_subcommand_parser(actions, "mirror", "keep a table up to date with a topic, or manage such mirrors")
    mirror.add_argument("verb", metavar="TOPIC|list|status|stop", help="a topic to mirror (also: start TOPIC)")
    mirror.add_argument("name", metavar="NAME", nargs="?", default="", help="the topic or table, for status and stop")
    mirror.add_argument("--table", metavar="TABLE", help="NAMESPACE.NAME (default: topics.TOPIC)")
    mirror.add_argument(
        "--schema", metavar="[NAME=]PATH:TYPE,...", help=f"the fields of JSON values; types: {', '.join(COLUMN_TYPES)}"
    )
    mirror.add_argument(
        "--interval", metavar="SECONDS", type=int, help=f"between commits (default: {DEFAULT_INTERVAL_S})"
    )
    maintain = add_subcommand_parser(actions, "maintain", "compact files, expire snapshots and remove orphan files")
    maintain.add_argument("table", metavar="TABLE", help="NAMESPACE.NAME")
    for parser, default in ((query, 0), (maintain, MEMORY_BYTES_MAX >> 20)):
        text = f"on Linux, kill the command if it uses more memory; 0 is no limit (default: {default})"
        parser.add_argument("--memory-limit", metavar="MIB", type=int, default=default, help=text)
    for parser in (listing, describe, query, mirror, maintain):
        add_data_dir(parser)


def run(action: str, data_dir: str, *, json: bool, **options: Any) -> int:
    """Runs a subcommand and returns its exit code. Raises OperatorError."""
    if action == "mirror":
        return _run_mirror(data_dir, as_json=json, **options)
    if action == "list":
        tables = _list_tables(data_dir, options["namespace"])
        if json:
            print_rows(tables, as_json=True)
        elif tables:
            print_rows([_table_row(table) for table in tables], as_json=False)
        else:
            print("there are no tables")
        return 0
    if problem := missing_extra_message(installs=True):
        raise OperatorError(problem)
    from services.tables.operations.table_commands import run_table_command

    run_table_command(action, data_dir, as_json=json, **options)
    return 0


def _request(data_dir: str, target: str, body: object = None, method: str = "") -> Any:
    from plugin.service_api import request_blocking

    return request_blocking("tables", data_dir, target, body, method)


def _list_tables(data_dir: str, namespace: str) -> list[dict[str, Any]]:
    tables = []
    token = ""
    while True:
        page = _request(data_dir, f"/v1/tables/tables?{urlencode({'namespace': namespace, 'page_token': token})}")
        tables += page["tables"]
        token = page["next_page_token"]
        if not token:
            return tables


def _table_row(table: dict[str, Any]) -> dict[str, object]:
    return {"table": f"{table['namespace']}.{table['name']}", "kind": table["kind"], "location": table["location"]}


def _run_mirror(data_dir: str, verb: str, name: str, *, as_json: bool, **definition: Any) -> int:
    if verb not in _MIRROR_VERBS and not name:  # `mirror TOPIC` is short for `mirror start TOPIC`.
        name = verb
        verb = "start"
    if verb not in _MIRROR_VERBS or (verb in ("start", "stop") and not name):
        raise OperatorError("usage: orrery tables mirror TOPIC | list | status [NAME] | stop NAME")
    if verb == "start":
        mirror = _start_mirror(data_dir, name, **definition)
        if as_json:
            print(dumps(mirror))
        else:
            print_rows([status_row(mirror)], as_json=False)
        return 1 if mirror["state"] == "failed" else 0
    if any(value is not None for value in definition.values()):
        raise OperatorError(f"--table, --schema and --interval do not apply to `mirror {verb}`")
    if verb == "stop":
        table = _stop_mirror(data_dir, name)
        print(dumps({"stopped": table}) if as_json else f"stopped the mirror to {table}")
        return 0
    mirrors = _find_mirrors(data_dir, name)
    if as_json:
        print(dumps(mirrors))
    elif mirrors:
        to_row = _definition_row if verb == "list" else status_row
        print_rows([to_row(mirror) for mirror in mirrors], as_json=False)
    else:
        print("there are no mirrors")
    return 0


def _stop_mirror(data_dir: str, name: str) -> str:
    """Deletes the only mirror of a table or topic, and returns the name of its table."""
    tables: list[str] = [mirror["table"] for mirror in _find_mirrors(data_dir, name)]
    if len(tables) > 1:
        raise OperatorError(f"{name} has several mirrors; name one of {', '.join(tables)}")
    [table] = tables
    _request(data_dir, f"{MIRRORS_PATH}/{quote(table, safe='')}", method="DELETE")
    return table


def _start_mirror(data_dir: str, topic: str, table: str | None, schema: str | None, interval: int | None) -> Any:
    """Stores a mirror, and returns it with the worker's first status unless that takes too long."""
    if problem := missing_extra_message(installs=True):
        raise OperatorError(problem)
    fields = split_schema(schema or "")
    if not all(field for field, _ in fields):
        raise OperatorError("--schema takes PATH:TYPE pairs, such as id:long,customer.name:string")
    if interval is not None and interval < 1:
        raise OperatorError("--interval must be at least 1")
    columns = [{"name": field, "type": column_type} for field, column_type in fields]
    body = {"topic": topic, "table": table or "", "columns": columns, "interval_s": interval or 0}
    table = _request(data_dir, MIRRORS_PATH, body)["table"]
    deadline_s = monotonic() + START_WAIT_S
    while True:
        mirror = _find_mirrors(data_dir, table)[0]
        if mirror["state"] != "starting" or monotonic() >= deadline_s:
            return mirror
        sleep(0.25)


def _find_mirrors(data_dir: str, name: str) -> list[dict[str, Any]]:
    """Returns the mirror to the table `name`, else the mirrors of the topic `name`. An empty name selects all."""
    mirrors = [parse_mirror(mirror) for mirror in _request(data_dir, MIRRORS_PATH)["mirrors"]]
    if not name:
        return mirrors
    for field in ("table", "topic"):
        matches = [mirror for mirror in mirrors if mirror[field] == name]
        if matches:
            return matches
    raise OperatorError(f"{name} has no mirror; `orrery tables mirror list` shows all")


def parse_mirror(mirror: dict[str, Any]) -> dict[str, Any]:
    """Converts the 64-bit integers of a mirror, which the JSON API sends as strings."""
    return mirror | {field: int(mirror[field]) for field in ("lag", "rows", "commit_time_ms")}


def _definition_row(mirror: dict[str, Any]) -> dict[str, object]:
    schema = ",".join(f"{column['name']}:{column['type']}" for column in mirror["columns"])
    return {key: mirror[key] for key in ("table", "topic", "state", "interval_s")} | {"schema": schema or None}


def status_row(mirror: dict[str, Any]) -> dict[str, object]:
    """Returns the cells that describe a mirror's progress."""
    time = datetime.fromtimestamp(mirror["commit_time_ms"] // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    error = mirror["error"]
    if not error and mirror["maintenance_error"]:
        error = f"maintenance: {mirror['maintenance_error']}"
    cells = {key: mirror[key] for key in ("table", "topic", "state", "lag", "rows")}
    return cells | {"committed": time if mirror["commit_time_ms"] else "-", "error": error or "-"}
