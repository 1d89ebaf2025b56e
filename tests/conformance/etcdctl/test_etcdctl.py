"""etcdctl produces the same stdout, stderr and exit code with Orrery as with etcd.

Method: `script.toml` runs against a new three-member cluster of each. The outputs are compared after `masks.py` has
hidden IDs, addresses and times, with one test per step. The comparison is tested too: two etcd clusters must not
differ, and an etcd cluster with other limits must differ in the steps that reach those limits.
"""

import dataclasses
from pathlib import Path

import pytest

from tests.conformance.clusters import EtcdCluster, OrreryCluster, etcd_skip_reason, orrery_skip_reason
from tests.conformance.etcdctl.runner import CommandOutput, ScriptRunner, closing, describe, differences
from tests.conformance.etcdctl.script import COMMANDS_MIN, load

STEPS = load()
COMPARED = [step.name for step in STEPS if step.compared]

pytestmark = [pytest.mark.usefixtures("etcdctl"), pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def oracle(tmp_path_factory: pytest.TempPathFactory) -> dict[str, CommandOutput]:
    """The script's output on etcd."""
    if reason := etcd_skip_reason():
        pytest.skip(reason)
    with closing(EtcdCluster(tmp_path_factory.mktemp("oracle"))) as cluster:
        return ScriptRunner(cluster).run(STEPS)


@pytest.fixture(scope="module")
def seen(tmp_path_factory: pytest.TempPathFactory) -> dict[str, CommandOutput]:
    """The script's output on Orrery."""
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    with closing(OrreryCluster(tmp_path_factory.mktemp("orrery"))) as cluster:
        return ScriptRunner(cluster).run(STEPS)


@pytest.mark.parametrize("name", COMPARED)
def test_output_matches_etcd(name: str, oracle: dict[str, CommandOutput], seen: dict[str, CommandOutput]) -> None:
    if oracle[name].comparable != seen[name].comparable:
        pytest.fail(describe(name, oracle[name], seen[name]), pytrace=False)


def test_script_has_enough_commands() -> None:
    assert len(COMPARED) >= COMMANDS_MIN


@pytest.mark.rotating
def test_etcd_output_is_deterministic(oracle: dict[str, CommandOutput], tmp_path: Path) -> None:
    """The script is deterministic and the masks are sufficient: a second etcd cluster gives the same output."""
    with closing(EtcdCluster(tmp_path / "another")) as cluster:
        again = ScriptRunner(cluster).run(STEPS)
    assert not differences(oracle, again), "\n".join(differences(oracle, again).values())


@pytest.mark.rotating
def test_comparison_detects_different_limits(oracle: dict[str, CommandOutput], tmp_path: Path) -> None:
    """The comparison detects real differences: etcd with lower limits differs in the steps that reach them."""
    limits = ("--max-txn-ops", "64", "--max-request-bytes", "900000")
    with closing(EtcdCluster(tmp_path / "limited", *limits)) as cluster:
        limited = ScriptRunner(cluster).run(STEPS)
    found = differences(oracle, limited)
    assert {
        "txn: 128 operations are allowed",
        "many keys are deleted at once",
        "put a value of a million bytes",
        "the big value is there",
        "del the big value",
    } <= set(found)
    # All steps before the first limit are equal, so the limits caused the differences.
    first = COMPARED.index("txn: 128 operations are allowed")
    assert not set(COMPARED[:first]) & set(found)


@pytest.mark.parametrize("what", ["stdout", "stderr", "exit_code"])
def test_comparison_detects_altered_output(what: str, oracle: dict[str, CommandOutput]) -> None:
    """The comparison detects a minimal change to any output of any step."""
    for name, step in oracle.items():
        match what:
            case "stdout":
                altered = dataclasses.replace(step, stdout=step.stdout + " ")
            case "stderr":
                altered = dataclasses.replace(step, stderr=step.stderr + "\n")
            case _:
                altered = dataclasses.replace(step, exit_code=step.exit_code + 1)
        assert set(differences(oracle, {**oracle, name: altered})) == {name}


def test_comparison_detects_missing_step(oracle: dict[str, CommandOutput]) -> None:
    fewer = dict(list(oracle.items())[:-1])
    assert set(differences(oracle, fewer)) == {COMPARED[-1]}
    assert set(differences(fewer, oracle)) == {COMPARED[-1]}
