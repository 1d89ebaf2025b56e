"""The modules, classes, functions and methods that the manuals of earlier releases show still exist."""

from importlib import import_module
from operator import attrgetter

import pytest

FAULTS = {
    "clocks": "ClockDrift ClockStep",
    "disks": "BitRot FailingSync FullDisk SlowDisk Wipe",
    "harass": "harass restore swarm",
    "nemesis": "Cluster Nemesis Nemesis.on Nemesis._strike Nemesis._heal",
    "network": "BreakConnections Bridge Halves Isolate IsolateLeader OneWayCut RingMajority SlowNetwork SwizzleClog",
    "processes": "CrashAt Kill Pause PowerLoss",
}
NAMES = {
    "cluster.clients.kv": "KvClient",
    "cluster.discovery.channel": "balanced_channel",
    "cluster.discovery.config": "DiscoverySection kv_source service_source",
    "cluster.discovery.pool": "BalancedOptions",
    "cluster.discovery.unary": "HASH_KEY",
    "cluster.membership.driver.membership": "Membership.members Membership.member Membership.watch "
    "Membership.update_metadata Membership.leave Membership.stop Membership.wait_refused",
    "cluster.replica": "Command.apply CommandRefused Query.answer ReplicaError",
    "cluster.replica.range_shards": "RangeShards.run_on_leaders RangeShards.propose_to RangeShards.query_shard",
    "cluster.replica.record_disk": "RecordDisk",
    "cluster.replica.record_state": "RecordState",
    "cluster.replica.state": "local_state",
    "cluster.service": "Process.grpc_port Service ServiceConfig",
    "cluster.service.replicated": "ReplicatedService.replicate ReplicatedService.still_needed",
    "lab.checkers.check": "check_history",
    "lab.checkers.history": "Recorder open_recorder recording",
    "lab.checkers.judge": "judge judge_all",
    "lab.checkers.verdict": "Verdict",
    "lab.sim.cluster": "SimCluster",
    "lab.sim.faults.schedule": "inject_swarm_faults",
    "lab.sim.setting": "Setting",
    **{f"lab.sim.faults.{module}": names for module, names in FAULTS.items()},
    "orrery.arguments": "add_data_dir",
    "orrery.chaos.registers": "RegisterTraffic",
    "orrery.checkers": "history.recording judge.judge",
    "orrery.checkers.history": "Recorder recording",
    "orrery.checkers.judge": "judge judge_all",
    "orrery.checkers.verdict": "Verdict",
    "orrery.console.pages": "ServicePages",
    "orrery.console.views": "ApiView",
    "orrery.errors": "OperatorError",
    "orrery.service_api": "ask_now request_blocking",
    "orrery.sim.cluster": "SimCluster",
    "orrery.sim.faults": " ".join(FAULTS.values()),
    "orrery.sim.kv.cluster": "KvCluster Shape",
    "orrery.sim.kv.faults": "held",
    "orrery.sim.kv.scenarios": "SETTINGS kv_setting",
    "orrery.sim.setting": "Setting",
    "orrery.testing": "Cluster",
    "runtime.sim": "Deadlock HostDown Leak LimitReached SimulationFailed SwarmOptions World run",
    "runtime.sim.disk": "SimDisk.flip_bit",
    "runtime.sim.net": "SimNet.cut SimNet.mend SimNet.partition SimNet.isolate SimNet.heal "
    "SimNet.clog SimNet.unclog SimNet.slow SimNet.lose SimNet.reset SimNet.half_open",
    "runtime.sim.world": "SimHost.boot SimHost.crash SimHost.drift SimHost.kill SimHost.pause SimHost.resume "
    "SimHost.spawn SimHost.tell SimHost.wipe",
    "services.deployment.catalogue": "NAMES",
    "services.deployment.topology": "build_node_config",
    "services.kv.simulation.cluster": "KvCluster.settled KvCluster.whole Shape",
    "services.kv.simulation.faults": "held",
    "services.kv.simulation.scenarios": "SETTINGS kv_setting",
    "storage.btree.engine": "BTreeEngine.open",
    "storage.lsm.engine": "LsmEngine.open LsmEngine.put LsmEngine.throttle LsmEngine.flush LsmEngine.measures",
    "storage.lsm.options": "LsmOptions",
    "storage.merge_operators": "Counter",
}


@pytest.mark.parametrize("module", NAMES)
def test_released_names_exist(module: str) -> None:
    attrgetter(*NAMES[module].split())(import_module(module))
