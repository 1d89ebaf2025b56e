"""`orrery recover`: rebuilds a service from its surviving data after a majority has permanently lost its disks."""

import argparse

from plugin.arguments import add_data_dir


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the arguments of `orrery recover`."""
    command.add_argument(
        "node",
        metavar="NODE",
        help="a process that still has its data, such as kv-3; if the service's shards are on different nodes,"
        " each continues from its newest replica on any node",
    )
    command.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    command.add_argument(
        "--wait", metavar="S", type=float, default=600.0, help="seconds for the others to get the data (default: 600)"
    )
    add_data_dir(command, "the cluster's directory")


def run(node: str, yes: bool, wait: float, data_dir: str) -> int:
    """Recovers from quorum loss by restarting the service from `node`'s data, which the others then replicate."""
    import asyncio

    from cluster.raft.driver.errors import ReplicaCorrupted
    from cluster.raft.driver.quorum_loss import counts_in_any_quorum, has_other_commits
    from cluster.service.members import member_id
    from orrery.backup.service import service_backup
    from orrery.cli.commands import confirm
    from orrery.maintenance.recover_shards import MOVE, has_moved_shards, last_write, recover_shards
    from orrery.supervision.readiness import unready_reason
    from orrery.supervision.supervisor import Supervisor
    from plugin.errors import OperatorError
    from plugin.local.nodes import resolve_node
    from plugin.local.state import ClusterDirectory
    from runtime.real import real_runtime
    from runtime.terminal import Progress

    directory = ClusterDirectory(data_dir)
    directory.become_owner()
    supervisor = Supervisor(directory)
    state = directory.require_state()
    spec = resolve_node(state, node).service
    service = spec.name
    if spec.external:
        advice = f"after `orrery stop {node}` and `orrery start {service}`, the members without data copy it"
        raise OperatorError(f"{service} has no Raft log to recover; {advice}", code=2)
    nodes = [name for name, node_state in state.nodes.items() if node_state.service == service]
    if spec.has_placement and has_moved_shards(directory, nodes):
        return recover_shards(supervisor, service, yes=yes, wait_s=wait)
    running = supervisor.running_nodes(state)

    corrupt: set[str] = set()

    def has_voting_data(name: str) -> bool:
        if name in running:
            # A member that counts in no quorum has these words in its readiness message.
            reason = unready_reason(resolve_node(state, name)) or ""
            return "takes part" not in reason
        data = directory.data_path(name)
        if not (data / "raft/wal").exists():
            return False
        try:
            return asyncio.run(counts_in_any_quorum(real_runtime(str(data)), "raft"))
        except ReplicaCorrupted:
            corrupt.add(name)  # It quarantines its log when it starts.
            return False

    survivors = [name for name in nodes if has_voting_data(name)]
    if node not in survivors:
        problem = "a corrupt log" if node in corrupt else "no data"
        raise OperatorError(
            f"{node} has {problem}; processes with data: {', '.join(survivors) or 'no process'}", code=2
        )
    if 2 * len(survivors) > len(nodes):
        raise OperatorError(
            f"a majority of {service} has its data: `orrery start {' '.join(survivors)}` is enough", code=2
        )

    def would_diverge(name: str) -> bool:
        if name == node or name in corrupt or not (directory.data_path(name) / "raft/wal").exists():
            return False
        other = real_runtime(str(directory.data_path(name)))
        survivor = real_runtime(str(directory.data_path(node)))
        return asyncio.run(has_other_commits(other, survivor, "raft"))

    if len(survivors) > 1:
        times = ", ".join(f"{name} (last written at {last_write(directory, name)})" for name in survivors)
        raise OperatorError(f"several members have data: {times}. Keep the newest, stop the others, and {MOVE}", code=2)
    if not confirm(
        f"{service} will be rebuilt from the data of {node}, last written at {last_write(directory, node)}."
        " Writes that it did not receive are lost, as is data stored only on the lost disks.",
        yes=yes,
    ):
        return 1
    with directory.locked():
        supervisor.stop(directory.require_state(), nodes)
        diverging = [name for name in nodes if would_diverge(name)]
        if diverging:
            conflict = f"the incomplete logs of {', '.join(diverging)} have entries that {node} lacks"
            raise OperatorError(f"{service} is stopped, but {conflict}. For those members, {MOVE}", code=2)
        runtime = real_runtime(str(directory.data_path(node)))
        stored_id = int(state.member_ids.get(node, "0"), 16)  # Only members that were added later have a stored ID.
        survivor_id = stored_id or member_id(state.cluster_token, node)
        asyncio.run(service_backup(service).recover_member(runtime, survivor_id))
        report = Progress(nodes).update
        others = [name for name in nodes if name != node]
        for name in [node, *others]:
            state = supervisor.start(name, report)
    supervisor.wait_ready(state, nodes, report, within_s=wait)
    return 0
