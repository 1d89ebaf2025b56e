"""After a restore or a reset, a cluster behaves like a new one with the same data.

SNAPSHOT_SEEDS sets the number of seeds. Each seed has its own clusters.
"""

import json
import os
import random
import re
import subprocess
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest

from orrery.explore.state.reading import read_state
from orrery.testing import Cluster
from services.postgres.server.installation import find_installation
from tests.conformance.clock.apis import Apis, request
from tests.conformance.clusters import CLUSTER_ORRERY, START_SECONDS_MAX, OrreryCluster
from tests.conformance.snapshots.operations.gateway import ROUTES
from tests.conformance.snapshots.workload import OPERATIONS, READS, WRITES, choose_steps, populate, run

SERVICES = "all,postgres"
SEEDS = range(int(os.environ.get("SNAPSHOT_SEEDS", "1")))
SPARSE_ROUNDS = 2
UNDONE_IN_PLACE = [
    operation
    for operation in WRITES
    if operation.api in ("etcd", "redis", "postgres")
    and operation.function.__name__ not in ("create_schema", "add_column")
]

pytestmark = pytest.mark.timeout(600)


def orrery(*arguments):
    done = subprocess.run([CLUSTER_ORRERY, *arguments], capture_output=True, text=True, timeout=START_SECONDS_MAX)
    assert done.returncode == 0, done.stderr


def observe(data_dir, apis):
    """Returns the entries and the sequences of `read_state`, and the results of all reads."""
    state = read_state(str(data_dir))
    assert state.gaps == []
    observations = []
    for _, service in sorted(state.services.items()):
        observations += sorted(map(repr, service.entries))
        observations += sorted(service.sequences.items())
    return observations + run(apis, READS)


class Subject:
    """A temporary cluster with the snapshot `seeded`, and what it did while it was new."""

    def __init__(self, cluster, seed):
        self.cluster = cluster
        self.apis = Apis(cluster.env)
        self.source = random.Random(seed)
        self.when_new = self.observe()
        self.populated = populate(self.apis)
        self.write(self.source.sample(WRITES, len(WRITES) // 4))
        self.apis.advance(0)  # Waits for the deliveries.
        orrery("snapshot", "save", "seeded", "--data-dir", cluster.data_dir)
        self.when_saved = self.observe()

    def observe(self):
        return observe(self.cluster.data_dir, self.apis)

    def write(self, operations):
        steps = choose_steps(self.source, operations)
        print("writing", steps)
        run(self.apis, steps, settles=False)

    def restore(self):
        """Uses the HTTP API, which is faster than starting the command."""
        env = self.cluster.env
        response = request(
            "POST", f"{env['ORRERY_FAULTS_URL']}/snapshots/seeded/restore", None, env["ORRERY_FAULTS_TOKEN"]
        )
        assert response.status == 200, response.data

    def count_starts(self):
        """Returns how often each service has started."""
        starts = Counter()
        for log in Path(self.cluster.data_dir, "logs").glob("*.log"):
            starts.update(re.findall(r'"service": "(\w+)".*"message": "serving"', log.read_text()))
        assert starts
        return starts


@pytest.fixture(scope="module")
def settings(tmp_path_factory):
    try:
        find_installation()
    except ValueError as error:
        pytest.skip(str(error))
    routes = tmp_path_factory.mktemp("gateway") / "routes.toml"
    routes.write_text(ROUTES)
    return {"gateway.routes_file": routes, "broker.group_delay_ms": 0}


@pytest.fixture(scope="module", params=SEEDS)
def subject(request, settings):
    with Cluster(SERVICES, profile="small", settings=settings, command=CLUSTER_ORRERY, timeout_s=120) as cluster:
        yield Subject(cluster, request.param)


def test_a_restored_cluster_equals_a_new_one_from_the_snapshot(subject, settings, tmp_path):
    next_steps = choose_steps(subject.source, OPERATIONS) + READS
    snapshot = Path(subject.cluster.data_dir, "snapshots", "seeded")
    orrery("restore", snapshot, "--exact", "--data-dir", tmp_path / "new")
    options = ["--profile", "small", *(f"--set={key}={value}" for key, value in settings.items())]
    with closing(OrreryCluster(tmp_path / "new", services=SERVICES, options=options)) as new:
        apis = Apis(json.loads(new.command("env", "--json")))
        assert observe(tmp_path / "new", apis) == subject.when_saved
        expected = run(apis, next_steps)

    # This restore uses the savepoints that the save has set, and the later ones those of restarted services.
    subject.write(UNDONE_IN_PLACE)
    orrery("snapshot", "restore", "seeded", "--data-dir", subject.cluster.data_dir)
    assert subject.observe() == subject.when_saved
    sparse = [subject.source.sample(WRITES, 4) for _ in range(SPARSE_ROUNDS)]
    for operations in (WRITES, *sparse, UNDONE_IN_PLACE):
        subject.write(operations)
        subject.restore()
        assert subject.observe() == subject.when_saved
    assert run(subject.apis, next_steps) == expected


def test_a_reset_cluster_equals_a_new_one(subject):
    subject.cluster.reset()
    assert subject.observe() == subject.when_new
    subject.write(subject.source.sample(WRITES, len(WRITES) // 4))
    subject.cluster.reset()
    assert populate(subject.apis) == subject.populated


def test_a_restore_after_only_reads_restarts_nothing(subject):
    def count_restarts():
        starts = subject.count_starts()
        run(subject.apis, READS)
        subject.restore()
        return subject.count_starts() - starts

    subject.restore()
    # A service's periodic cleanup, such as that of search's tombstones, is a change too, and can fall into any round.
    rounds = [count_restarts() for _ in range(3)]
    assert rounds[0] & rounds[1] & rounds[2] == {}
