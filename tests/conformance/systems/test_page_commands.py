"""Runs each distinct command of docs/systems.md against one cluster, in the environment that the page sets up."""

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.conformance.clients import PYTHON, ROOT, clients_skip_reason
from tests.conformance.clusters import ORRERY, OrreryCluster, orrery_skip_reason
from tests.systems_page import assert_shows_mechanism, read_rows

COMMANDS = list(dict.fromkeys(row.command for row in read_rows()))
TIMEOUT_S = 100.0


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    data_dir = tmp_path_factory.mktemp("systems")
    services = "kv,lock,registry,broker,objects,cache,gateway,telemetry,documents,search"
    options = ("--set", f"gateway.routes_file={ROOT / 'examples/site.toml'}")
    with closing(OrreryCluster(data_dir, services=services, options=options)) as cluster:
        yield {
            **os.environ,
            **dict(re.findall(r"^export (\w+)=(.*)$", cluster.command("env"), re.MULTILINE)),
            "ORRERY_DATA_DIR": str(data_dir),
            "PATH": os.pathsep.join([str(PYTHON.parent), str(ORRERY.parent), os.environ["PATH"]]),
            "TMPDIR": str(tmp_path_factory.mktemp("scratch")),
        }


@pytest.mark.rotating("systems page")
@pytest.mark.parametrize("command", COMMANDS)
def test_command_succeeds_and_prints_output(command: str, environment: dict[str, str]) -> None:
    with subprocess.Popen(
        ["sh", "-c", command],
        cwd=ROOT,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            output, errors = process.communicate(timeout=TIMEOUT_S)
        except BaseException:
            os.killpg(process.pid, signal.SIGKILL)  # Also stops the workers that the command started.
            raise
    print(output)
    assert process.returncode == 0, errors
    assert_shows_mechanism(command, output)
