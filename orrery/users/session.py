"""Runs a subcommand of `orrery users` against kv's peer ports, which admit only holders of the cluster key."""

import asyncio
import json
import os
from argparse import Namespace
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

from cluster.clients.kv import KvClient, KvError
from cluster.deployment.catalog import SERVICES
from cluster.deployment.topology import client_certificate
from cluster.spec import CERTIFICATE_VARIABLES
from cluster.users.changes import Change, ChangeRejected
from cluster.users.store import APPLIED_PREFIX, UserStore
from cluster.users.tokens import ROOT
from orrery.cli.logs import last_retained_lines, parse_log_record
from orrery.users.certificates import assign_certificate, check_common_name, issue_certificate
from orrery.users.edits import Row, edit, list_rows, prepare_password
from orrery.users.importing import import_all
from orrery.users.prometheus_token import ensure_token_file
from plugin.connection import create_authenticated_net, create_client_net
from plugin.credentials import USERS_KV_PEERS
from plugin.errors import OperatorError
from plugin.local.given_address import check_given_address
from plugin.local.liveness import is_alive
from plugin.local.nodes import cluster_nodes, require_running_cluster
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.real import SystemClock, SystemRandomness
from runtime.terminal import print_error, print_rows

KV_TIMEOUT_S = 20.0


def run_action(arguments: dict[str, Any]) -> int:
    """Runs a subcommand and prints its result. Raises OperatorError."""
    try:
        asyncio.run(_connect_and_run(Namespace(**{"verb": "", **arguments})))
    except ChangeRejected as error:
        raise OperatorError(str(error)) from error
    except KvError as error:
        raise OperatorError(f"kv, which stores the users, is unavailable: {error.message}") from error
    return 0


async def _connect_and_run(options: Namespace) -> None:
    directory = ClusterDirectory(options.data_dir)
    clock = SystemClock()
    random = SystemRandomness()
    if options.kv_peers:
        check_given_address(options.data_dir, "kv", USERS_KV_PEERS, options.kv_peers)
    state = None if options.kv_peers else directory.require_state()
    if state is None:
        peers = options.kv_peers.split(",")
        files = [os.environ[variable] for variable in CERTIFICATE_VARIABLES if variable in os.environ]
    else:
        peers = [node.address("peer") for node in cluster_nodes(state) if node.service.name == "kv"]
        files = list(client_certificate(state.certificates) or ())
    if not peers:
        raise OperatorError("the cluster has no kv, which stores the users; start it with `orrery up --users`")
    if state is not None:
        require_running_cluster(directory, state)
    net = create_authenticated_net(create_client_net(files), options.data_dir)
    store = UserStore(KvClient(peers, net=net, random=random, clock=clock, within_s=KV_TIMEOUT_S), clock, random)
    try:
        if "list" in (options.action, options.verb):
            print_rows(list_rows(options, await store.load()), as_json=options.json)
        elif options.action == "import":
            print_rows(await import_all(store, directory, state), as_json=options.json)
        elif options.action == "prometheus-token":
            is_new = await ensure_token_file(store, Path(options.file))
            print(f"{options.file} has a {'new' if is_new else 'valid'} token.")
        elif options.action == "audit":
            print_rows(await _audit_rows(store, directory, state, max(1, options.lines)), as_json=options.json)
        elif options.verb == "issue":
            with issue_certificate(directory, state, options.name, options.out, random) as fields:
                await _commit(partial(assign_certificate, fields), store, state, as_json=options.json)
        else:
            await _change(options, store, state)
    finally:
        await store.kv.close()


async def _change(options: Namespace, store: UserStore, state: ClusterState | None) -> None:
    if "password_stdin" in options:
        prepare_password(options, SystemRandomness())
    if options.action == "require":
        if options.service not in SERVICES:
            raise OperatorError(f"there is no service {options.service!r}; there are: {', '.join(SERVICES)}", code=2)
        if state is not None and not state.users_keys_file:
            raise OperatorError("the processes do not read the users; run `orrery down` and `orrery up --users`")
    if options.action == "certificates" and options.verb == "add":
        check_common_name(options.id)
    await _commit(partial(edit, options), store, state, as_json=options.json)


async def _commit(
    apply: Callable[[Change], Row], store: UserStore, state: ClusterState | None, *, as_json: bool
) -> None:
    """Commits a change, prints its fields, and waits until the nodes have applied it."""
    try:
        fields, version = await store.commit(apply, actor=ROOT)
    except KvError as error:
        if error.definite:
            raise
        raise OperatorError(
            f"kv, which stores the users, is unavailable: {error.message}. The change may still take effect; "
            "check `orrery users audit` when kv responds again"
        ) from error
    if as_json:
        print(json.dumps(fields), flush=True)
    else:
        lines = [f"{name}: {value}" for name, value in fields.items()]
        print("\n".join(lines) or "Done.", flush=True)
    if state is None:
        applied_by_node, _ = await store.read(APPLIED_PREFIX)
        nodes = [name.decode() for name in applied_by_node]
    elif state.users_keys_file:
        nodes = [name for name, node in state.nodes.items() if node.pid and is_alive(node.pid, node.start)]
    else:
        print_error("warning: the cluster does not authenticate clients until it is started with `orrery up --users`")
        return
    if pending := await store.confirm(version, nodes):
        print_error(f"warning: the change is stored, but these nodes have not confirmed it yet: {', '.join(pending)}")


async def _audit_rows(
    store: UserStore, directory: ClusterDirectory, state: ClusterState | None, count: int
) -> list[Row]:
    """Merges the changes, which kv stores, with the events in the logs of a local cluster."""
    rows: list[Row] = []
    try:
        for entry in await store.recent_changes():
            time = datetime.fromtimestamp(entry.time_s, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
            rows.append(_audit_row(time, "change", {"user": entry.actor, "detail": entry.summary}))
    except KvError as error:
        print_error(f"warning: changes are omitted, because kv is unavailable: {error.message}")
    if state is not None:
        for node in [*state.nodes, "console"]:
            for line in last_retained_lines(directory.log_path(node), count, lambda line: '"audit"' in line):
                record = parse_log_record(line)
                if record and "audit" in record:
                    rows.append(_audit_row(record.get("time", ""), record["audit"], record))
    return sorted(rows, key=lambda row: str(row["time"]))[-count:]


def _audit_row(time: object, event: object, fields: Mapping[str, object]) -> Row:
    """Returns a row with all columns. Only a denied request has a protocol and an operation."""
    names = ("node", "user", "peer", "protocol", "operation", "detail")
    return {"time": time, "event": event, **{name: fields.get(name, "") for name in names}}
