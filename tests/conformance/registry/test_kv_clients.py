"""py-consul and the commands `consul kv` and `consul lock` use keys and sessions, on Consul and on Orrery."""

import json
import urllib.request
from contextlib import ExitStack
from itertools import accumulate

import pytest

from tests.conformance.clients import clients_skip_reason, python_session, run_session
from tests.conformance.registry.programs import COMMAND_S_MAX, Programs

PY_CONSUL_CHECKS = ("keys", "blocking_query", "lock_delay", "session_ends_with_its_check", "transaction")
CONTENDERS = 3


def test_py_consul(address: str) -> None:
    if reason := clients_skip_reason():
        pytest.skip(reason)
    results = run_session(python_session("tests.conformance.registry.kv_session"), address)
    assert results == dict.fromkeys(PY_CONSUL_CHECKS, "ok")


@pytest.mark.rotating
def test_consul_kv_exports_and_imports_a_tree(programs: Programs) -> None:
    programs.consul("kv", "put", "-flags=7", "cli/a", "1")
    programs.consul("kv", "put", "cli/b/c", "2")
    assert programs.consul("kv", "get", "-keys", "cli/") == "cli/a\ncli/b/\n"
    exported = programs.consul("kv", "export", "cli/")
    assert json.loads(exported)[0] == {"key": "cli/a", "flags": 7, "value": "MQ=="}

    programs.consul("kv", "delete", "-recurse", "cli/")
    assert "No key exists" in programs.run(programs.consul_program, "kv", "get", "cli/a").stderr
    programs.consul("kv", "import", exported)
    assert programs.consul("kv", "get", "-recurse", "cli/") == "cli/a:1\ncli/b/c:2\n"


def test_a_read_with_repeated_slashes_finds_the_key(address: str) -> None:
    write = urllib.request.Request(f"http://{address}/v1/kv/slashes/a", b"1", method="PUT")
    urllib.request.urlopen(write, timeout=COMMAND_S_MAX).close()
    with urllib.request.urlopen(f"http://{address}/v1/kv//slashes//a?raw", timeout=COMMAND_S_MAX) as response:
        assert response.read() == b"1"


@pytest.mark.rotating
def test_consul_kv_deletes_nothing_for_a_prefix_with_an_empty_segment(programs: Programs) -> None:
    programs.consul("kv", "put", "segments/a", "1")
    programs.run(programs.consul_program, "kv", "delete", "-recurse", "segments//")
    assert programs.consul("kv", "get", "segments/a") == "1\n"


@pytest.mark.parametrize("limit", [1, pytest.param(2, marks=pytest.mark.rotating)], ids=["lock", "semaphore"])
def test_consul_lock_limits_the_holders(programs: Programs, limit: int) -> None:
    script = "echo 1 >> changes; sleep 0.2; echo -1 >> changes"
    command = (programs.consul_program, "lock", f"-n={limit}", f"cli-lock-{limit}", script)
    with ExitStack() as stack:
        contenders = [stack.enter_context(programs.start(*command, log="lock.log")) for _ in range(CONTENDERS)]
        assert [contender.wait(COMMAND_S_MAX) for contender in contenders] == [0] * CONTENDERS

    changes = (programs.folder / "changes").read_text().split()
    assert len(changes) == 2 * CONTENDERS
    assert max(accumulate(map(int, changes))) <= limit
