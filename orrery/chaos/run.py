"""Driver of `orrery chaos`: finds or starts a cluster, runs the faults and prints the result."""

import asyncio
import json
import logging
import os
import random
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any

import uvloop

from cluster.deployment.catalog import default_services, services_with_module
from cluster.deployment.topology import client_certificate
from cluster.users.tokens import read_root_token
from lab.checkers.verdict import EXIT_CODES
from net.bearer import with_token
from net.security.tls import TlsFiles, TlsNet, TlsSection
from orrery.addresses.port_ranges import reserve_ports
from orrery.chaos.backup import BackupCheck
from orrery.chaos.plan import DESTRUCTIVE_FAULTS, FAULTS, PARTITIONS
from orrery.chaos.resize import resized_services
from orrery.chaos.runner import (
    POLL_INTERVAL_S,
    ChaosOutcome,
    ChaosRun,
    FaultEpisode,
    nodes_with_fault_rules,
    unready_reasons,
)
from orrery.supervision.layout import PORT_SPAN
from orrery.supervision.owned_files import hide_from_git
from orrery.supervision.supervisor import Supervisor
from plugin.chaos.traffic import ClusterAccess, client_addresses
from plugin.errors import OperatorError
from plugin.local.discovery import NamedDirectory
from plugin.local.environment import client_variables_with_secrets
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.real import real_runtime
from runtime.terminal import colourize, format_table

SEED_MAX = 1_000_000
HOST = "127.0.0.1"
HEALTHY_S_MAX = 20.0
COLOURS = {"yes": "green", "no": "red", "unknown": "yellow"}
INTERRUPTED = 130


def run(
    data_dir: str,
    services: Sequence[str],
    names: Sequence[str],
    *,
    duration_s: float,
    hold_s: float | None,
    seed: int | None,
    as_json: bool,
    checks_backup: bool = True,
    grow_to: int | None = None,
) -> int:
    """Runs the chaos test and returns the exit code. Raises OperatorError if the run cannot start."""
    with_traffic = services_with_module("operations.traffic")
    _require_known_names(services, with_traffic, "traffic for a service")
    _require_known_names(names, (*FAULTS, *DESTRUCTIVE_FAULTS), "fault")
    if not names:
        raise OperatorError("--faults must name at least one fault", code=2)
    if grow_to is not None and "members" in names:
        raise OperatorError("--grow-to cannot be combined with the fault members", code=2)
    resized = [] if grow_to is None else resized_services(services or default_services(), grow_to)
    destructive = [name for name in names if name in DESTRUCTIVE_FAULTS]
    if resized:
        destructive.append("--grow-to")
    seed = random.randrange(SEED_MAX) if seed is None else seed
    stream = sys.stderr if as_json else sys.stdout

    def print_line(line: str) -> None:
        print(line, file=stream, flush=True)

    home = ClusterDirectory(data_dir)
    home.become_owner()
    is_named = isinstance(data_dir, NamedDirectory) or bool(os.environ.get("ORRERY_DATA_DIR"))
    with (
        _target_cluster(home if is_named else None, services, destructive, print_line) as directory,
        tempfile.TemporaryDirectory(prefix="orrery-chaos-backup-") as scratch,
    ):
        # Connections fail constantly during a run, so logging would be noise.
        logging.disable(logging.CRITICAL)
        state = directory.require_state()
        chosen = list(services) or [service for service in state.services if service in with_traffic]
        _require_known_names(chosen, state.services, "service of this cluster")
        if len(state.nodes) == 1:
            names = [name for name in names if name not in PARTITIONS]
            if not names:
                raise OperatorError("a cluster with one node cannot be partitioned; name another fault", code=2)
        name = f"chaos-{time.strftime('%Y%m%d-%H%M%S')}-{seed}"
        histories = home.root / "chaos" / name
        histories.mkdir(parents=True)
        hide_from_git(home.root)
        print_line(f"{', '.join(chosen)} in {directory.root}; --seed {seed}")
        site = local_cluster_access(directory, state, name)
        site = replace(site, is_temporary=directory is not home)
        chaos_run = ChaosRun(directory, site, chosen, histories, print_line)
        backed_up = chosen if checks_backup and "wipe" not in names else ()
        backup = BackupCheck(directory, site, backed_up, Path(scratch), chaos_run.log_progress)
        backup.may_begin = lambda: not chaos_run.is_growing
        inject_faults = partial(chaos_run.inject_faults, names, duration_s, hold_s, seed, resized, grow_to or 0)
        if not _run_interruptible(chaos_run, backup, inject_faults):
            print_line("Interrupted; everything is healed.")
            return INTERRUPTED
        outcome = chaos_run.check_histories()
    if as_json:
        print(json.dumps({"verdict": outcome.verdict, "seed": seed, **asdict(outcome)}, indent=2))
    else:
        print(f"\n{_format_outcome(outcome)}")
    return EXIT_CODES[outcome.verdict]


def _require_known_names(named: Sequence[str], known: Collection[str], what: str) -> None:
    for name in named:
        if name not in known:
            raise OperatorError(f"there is no {what} {name!r}; there are: {', '.join(known)}", code=2)


def _run_interruptible(
    chaos_run: ChaosRun, backup: BackupCheck, inject_faults: Callable[[], Coroutine[Any, Any, None]]
) -> bool:
    """Runs the chaos test. Returns False if a signal interrupted it, after healing all faults."""

    async def main() -> None:
        task = asyncio.current_task()
        assert task is not None
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            asyncio.get_running_loop().add_signal_handler(number, task.cancel)
        try:
            await chaos_run.run_under_traffic(partial(backup.back_up_during, inject_faults))
        finally:
            await backup.clean_up()
        try:
            chaos_run.outcome.restored = await backup.restore_and_verify(local_cluster_access)
        except OperatorError as error:
            chaos_run.outcome.problem = chaos_run.outcome.problem or str(error)

    try:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(main())
    except asyncio.CancelledError:
        return False
    return True


@contextmanager
def _target_cluster(
    named: ClusterDirectory | None,
    services: Sequence[str],
    destructive: Sequence[str],
    print_line: Callable[[str], None],
) -> Iterator[ClusterDirectory]:
    """Yields the named cluster if it is running, or else a temporary cluster that is removed afterwards.

    `destructive` names the faults and options that destroy data, which require a temporary cluster.
    """
    running_state = named.load() if named else None
    if named and running_state is not None and Supervisor(named).running_nodes(running_state):
        if destructive:
            raise OperatorError(
                f"{', '.join(destructive)} destroys data; name no cluster, and chaos starts its own",
                code=2,
            )
        if reason := _unhealthy_reason(named, running_state):
            raise OperatorError(f"the cluster is not healthy: {reason}")
        if nodes := nodes_with_fault_rules(named):
            raise OperatorError(
                f"fault rules are active on {', '.join(nodes)} and would affect the checks; "
                "`orrery fault clear` removes them"
            )
        yield named
        return
    defaults = [name for name in services_with_module("operations.traffic") if name in default_services()]
    with reserve_ports(HOST, PORT_SPAN) as port_base, tempfile.TemporaryDirectory(prefix="orrery-chaos-") as root:
        directory = ClusterDirectory(root)
        directory.create()
        supervisor = Supervisor(directory)
        print_line(f"Starting a temporary cluster in {root}; --data-dir selects a running one.")
        state = supervisor.prepare_state(list(services) or defaults, HOST, port_base, None)
        try:
            with directory.locked():
                supervisor.start_all(state, lambda node, text, colour: None)
            yield directory
        finally:
            with directory.locked():
                state = directory.load() or state
                supervisor.stop(state, list(state.nodes))


def _unhealthy_reason(directory: ClusterDirectory, state: ClusterState) -> str:
    """Returns why a cluster is not healthy, or an empty string. Running nodes get time to finish an election."""
    if state.cuts:
        return "links are cut"
    are_all_running = len(Supervisor(directory).running_nodes(state)) >= len(state.nodes)
    end_s = time.monotonic() + (HEALTHY_S_MAX if are_all_running else 0.0)
    while True:
        reasons = unready_reasons(cluster_nodes(state))
        if not reasons or time.monotonic() >= end_s:
            return reasons
        time.sleep(POLL_INTERVAL_S)


def local_cluster_access(directory: ClusterDirectory, state: ClusterState, name: str) -> ClusterAccess:
    """Returns the addresses, secrets and network that workload clients need to reach a local cluster."""
    runtime = real_runtime("")
    http_net = None
    if (files := client_certificate(state.certificates)) is not None:
        tls = TlsFiles(TlsSection(files.certificate, files.key, files.ca))
        http_net = TlsNet(runtime.net, tls, certificates_required=False, protocol="http/1.1")
        runtime = replace(runtime, net=TlsNet(runtime.net, tls, certificates_required=False))
    token = read_root_token(state.users_keys_file)
    runtime = replace(runtime, net=with_token(runtime.net, token))
    return ClusterAccess(
        runtime,
        client_addresses(cluster_nodes(state)),
        client_variables_with_secrets(directory, state),
        name,
        http_net and with_token(http_net, token),
    )


def _episode_row(episode: FaultEpisode, services: Sequence[str]) -> tuple[str, ...]:
    fault = f"{episode.fault} {' '.join(episode.nodes)}"
    if episode.hits_leader:
        fault += " (leader)"
    lasted = f"{episode.healed_s - episode.at_s:.1f} s" if episode.healed_s else "-"
    recovered_after = f"{episode.whole_s - episode.healed_s:.1f} s" if episode.whole_s else "never"
    unserved = [f"{episode.unserved_s[service]:.1f} s" for service in services]
    return f"{episode.at_s:.0f} s", fault, lasted, recovered_after, *unserved


def _format_outcome(outcome: ChaosOutcome) -> str:
    parts = []
    if outcome.episodes:
        services = list(outcome.episodes[0].unserved_s)
        header = ("AT", "FAULT", "LASTED", "RECOVERED AFTER", *(f"{service.upper()} UNSERVED" for service in services))
        rows = [_episode_row(episode, services) for episode in outcome.episodes]
        parts.append(format_table(header, rows, sys.stdout))
    for service, check in outcome.services.items():
        answer = colourize(check.verdict, COLOURS[check.verdict], sys.stdout)
        parts.append(f"{service}: {answer}: {check.summary} ({check.writes} writes acknowledged)\n  {check.history}")
        if check.failover_s is not None:
            parts.append(f"  longest time without a write after a kill of the leader: {check.failover_s:.1f} s")
    for service, result in outcome.restored.items():
        answer = colourize(result.verdict, COLOURS[result.verdict], sys.stdout)
        parts.append(f"restored {service}: {answer}: {result.summary}")
    if outcome.problem:
        parts.append(outcome.problem)
    if outcome.had_fault_rules:
        parts.append("A fault rule was added during the run, so the checks prove nothing.")
    parts.append(f"Verdict: {colourize(outcome.verdict, COLOURS[outcome.verdict], sys.stdout)}")
    return "\n".join(parts)
