"""No source of an address leads any entry to another server. One start of `program.py` tries all sources."""

import sys
from pathlib import Path

import pytest

from tests.conformance.clusters import ORRERY
from tests.conformance.isolation.checkouts import (
    HAS_NAMESPACES,
    PYTEST,
    SOURCES,
    checkout_without_root,
    succeeds,
    unchanged,
)
from tests.unit.services.cache import sample_data

RDB_FILE = Path(sample_data.__file__).with_name("rdb_files") / "redis-8.8.rdb"
IMPORT = (ORRERY, "cache", "import", "--flush", RDB_FILE)
ENTRIES = {
    "run": (ORRERY, "run", "--", sys.executable, "program.py"),
    "explore": (ORRERY, "explore", "--jobs=1", "--faults=error", "--", *PYTEST, "program.py"),
    "fixture": (*PYTEST, "test_fixture.py"),
}
# The limit belongs to the new user namespace, so the machine keeps its own.
WITHOUT_NAMESPACES = ("unshare", "-r", "sh", "-c", 'echo 0 > /proc/sys/user/max_net_namespaces && exec "$@"', "sh")


def assert_runs_on_temporary_cluster(checkout, *command):
    done = checkout.run(*command)
    output = done.stdout + done.stderr
    reports = checkout.take_reports()
    assert reports, f"the program has not run: {output}"
    report = reports[0]  # The later ones are reruns with faults.
    assert report["reached"] == dict.fromkeys(SOURCES, "the temporary cluster")
    assert not Path(report["data_dir"]).exists()
    assert done.returncode == 0, output
    assert output.count("outside hosts are unreachable") == 1, output


def assert_does_not_start(checkout, *command):
    done = checkout.run(*command)
    assert checkout.take_reports() == []
    assert done.returncode != 0
    output = done.stdout + done.stderr
    assert f"port {checkout.port}" in output
    assert "--ports redis=off" in output


def assert_command_spares_other_server(checkout):
    """A service's command has only the shell as a source. It must be refused outside the cluster's own checkout."""
    has_own_cluster = (checkout.path / ".orrery").exists()
    if not has_own_cluster:
        done = checkout.run(*IMPORT)
        assert done.returncode == 2, done.stdout + done.stderr
        assert "REDIS_URL is not an address of the cluster" in done.stderr
    elif HAS_NAMESPACES:
        script = '"$@" && "$0" -c "$COUNT_KEYS"'
        count_keys = "import program; print(program.send(program.URL_AT_IMPORT, 'DBSIZE'))"
        command = ORRERY, "run", "--", "sh", "-c", script, sys.executable, *IMPORT
        count = checkout.output(*command, COUNT_KEYS=count_keys).split(":")[-1]
        assert int(count) > 1
    else:
        assert_does_not_start(checkout, ORRERY, "run", "--", *IMPORT)


@pytest.mark.parametrize("entry", [*ENTRIES, "command"])
@pytest.mark.parametrize("server", ["development", "second_checkout", "foreign"])
def test_the_other_server_keeps_its_data(server, entry, request):
    checkout = request.getfixturevalue(server)
    with unchanged(checkout.port):
        if entry == "command":
            assert_command_spares_other_server(checkout)
        elif HAS_NAMESPACES:
            assert_runs_on_temporary_cluster(checkout, *ENTRIES[entry])
        else:
            assert_does_not_start(checkout, *ENTRIES[entry])


@pytest.mark.parametrize("entry", ENTRIES)
def test_nothing_starts_without_namespaces(development, entry):
    if not succeeds(*WITHOUT_NAMESPACES, "true"):
        pytest.skip("cannot create a user namespace with its own limits")
    with unchanged(development.port):
        assert_does_not_start(development, *WITHOUT_NAMESPACES, *ENTRIES[entry])


@pytest.mark.parametrize("entry", ENTRIES)
def test_a_user_without_root_gets_a_private_network(foreign, entry):
    with checkout_without_root(foreign.port) as (checkout, as_user), unchanged(foreign.port):
        assert_runs_on_temporary_cluster(checkout, *as_user, *ENTRIES[entry])
