"""The ways to manage fault rules: `orrery fault`, `Cluster.fault`, the HTTP API and the console."""

import asyncio
import json
import os
import socket
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
import warnings
from contextlib import closing, suppress
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from cluster.pipeline.faults.messages import RULES_NOTICE
from orrery.chaos import runner
from orrery.chaos.run import local_cluster_access
from orrery.main import main
from orrery.supervision.keys import create_key_file
from orrery.testing import Cluster, ClusterError
from orrery.testing.command import RUN_MARKER
from plugin.credentials import KEYS_FILE
from plugin.local.state import ClusterDirectory
from tests.conformance.clusters import OrreryCluster, accepts_connections, wait_for
from tests.conformance.console.tab import MARKUP, Tab
from tests.unit.free_ports import AUTO_PORT_RANGE, free_port
from tests.unit.orrery.console.browser import CHROMIUM, browser
from tests.waiting import until

WAIT_S = 30


@pytest.fixture(scope="module")
def started():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ORRERY_PORT_RANGE", AUTO_PORT_RANGE)
        with Cluster(["cache", "documents"]) as cluster:
            yield cluster


@pytest.fixture
def cluster(started, monkeypatch):
    monkeypatch.setenv("ORRERY_DATA_DIR", started.data_dir)
    yield started
    started.heal()


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    """A replicated cluster with TLS and users, its variables, and the fault API's first response after its start."""
    folder = tmp_path_factory.mktemp("secure")
    with closing(OrreryCluster(folder, services="cache", options=("--secure", "--users"))) as cluster:
        env = json.loads(cluster.command("env", "--json"))
        yield cluster, folder, env, call_api(env, "POST", rule="*:*:nothing delay=1s")


@pytest.fixture
def orrery(capsys):
    def run(*arguments, code=0):
        assert main([str(each) for each in arguments]) == code, capsys.readouterr()
        return capsys.readouterr()

    return run


def redis(cluster, command):
    """Returns the first line of the response, which is empty if the server closed the connection."""
    url = urlsplit(cluster.env["REDIS_URL"])
    with socket.create_connection((url.hostname, url.port), WAIT_S) as connection, connection.makefile() as lines:
        connection.sendall(f"{command}\r\n".encode())
        with suppress(ConnectionResetError):
            return lines.readline().strip()
    return ""


def tls_context(env):
    if "ORRERY_CA_FILE" not in env:
        return None
    context = ssl.create_default_context(cafile=env["ORRERY_CA_FILE"])
    context.load_cert_chain(env["ORRERY_CERTIFICATE_FILE"], env["ORRERY_KEY_FILE"])
    return context


def fetch(url, method="GET", headers=(), body=None, context=None):
    """Returns the JSON response, or the status of an error."""
    request = urllib.request.Request(url, body and json.dumps(body).encode(), dict(headers), method=method)
    try:
        with urllib.request.urlopen(request, timeout=WAIT_S, context=context) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def call_api(env, method, path="/faults", token=None, **body):
    headers = {"authorization": f"Bearer {env['ORRERY_FAULTS_TOKEN'] if token is None else token}"}
    url = env["ORRERY_FAULTS_URL"].removesuffix("/faults") + path
    return fetch(url, method, headers, body or None, tls_context(env))


def test_the_command_adds_lists_and_removes_a_rule(cluster, orrery):
    orrery("requests", "--record", "1m")
    output = orrery("fault", "add", "redis:INCR:command#2 drop-response", "--for", "5m", "--json")
    assert "does not match INCRBY, which redis-py's incr() sends; redis:INCR* matches both" in output.err
    added = json.loads(output.out)
    (rule,) = added["rules"]
    assert (rule["nodes"], added["failures"]) == (["cache-1"], {})
    assert 290 < rule["remaining_s"] <= 300
    assert [redis(cluster, "INCR command") for _ in range(3)] == [":1", "", ":3"]
    assert orrery("fault", "list").out.splitlines()[1].split()[:3] == [rule["id"], "3", "1"]
    assert orrery("requests", "--errors").out.endswith("redis:INCR command  injected drop-response\n")
    orrery("requests", "--record", "0")
    assert orrery("__complete", "fault", "remove", "").out.split() == [rule["id"]]
    assert "after 1 hit: redis:INCR:command#2" in orrery("fault", "remove", rule["id"]).out
    assert "there is no rule" in orrery("fault", "remove", rule["id"], code=1).err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["add", "redis:INCRR error"], "did you mean INCR"),
        (["add", "redis:GET", "dorp-request"], "did you mean drop-request?"),
        (["add", "redis:GET error", "--probability", "nan"], "--probability must be"),
        (["add", "redis:GET error", "--seed", "-1"], "--seed must be"),
        (["add", "redis:GET error", "--for", "5"], "--for takes a duration"),
        (["remove", "../info\r\n"], "is not the ID of a rule"),
        (["kinds", "s3"], "no protocol matches 's3'"),
    ],
)
def test_invalid_input_is_a_usage_error(cluster, orrery, arguments, message):
    assert message in orrery("fault", *arguments, code=2).err
    assert json.loads(orrery("fault", "list", "--json").out) == {"rules": [], "failures": {}}


def test_each_listed_fault_and_error_makes_a_valid_rule(cluster, orrery):
    assert "\nredis " in orrery("fault", "kinds").out
    assert orrery("fault", "kinds", "redis:incr").out.startswith("redis: INCR\n    drop-request, drop-response")
    (operation,) = json.loads(orrery("fault", "kinds", "redis:incr", "--json").out)
    assert operation["faults"]["error"]
    for kind, codes in operation["faults"].items():
        for value in [f"={code}" for code in codes] or ["=1s" if kind.startswith("delay") else ""]:
            orrery("fault", "add", f"redis:INCR {kind}{value}")


@pytest.mark.parametrize("removal", [["heal"], ["heal", "--all"], ["fault", "clear"]])
def test_status_shows_a_rule_as_text_until_it_is_removed(cluster, orrery, removal):
    outputs = [orrery("fault", "add", "redis:GET:\x1b[2J\x9b* error").out, orrery("status").out]
    assert "Fault rules are active on cache-1;" in outputs[1]
    assert {row["node"]: row["notices"] for row in cluster.status()} == {"cache-1": [RULES_NOTICE], "documents-1": []}
    assert orrery("fault", "list", "--json").out.isascii()
    outputs.append(orrery(*removal).out)
    assert all(r"redis:GET:\x1b[2J\x9b* error" in output for output in outputs)
    assert "Fault rules" not in orrery("status").out


async def test_chaos_notices_rules(cluster, orrery, tmp_path, monkeypatch):
    with cluster.fault("redis:GET error"):
        assert "fault rules are active on cache-1" in orrery("chaos", code=1).err
    monkeypatch.setattr(runner, "RULES_POLL_S", 0.01)
    directory = ClusterDirectory(cluster.data_dir)
    access = local_cluster_access(directory, directory.require_state(), "test")
    chaos = runner.ChaosRun(directory, access, [], tmp_path, lambda _: None)
    chaos.outcome.services["cache"] = runner.ServiceCheckResult("yes", "", "", 1)

    async def add_rule():
        assert chaos.outcome.verdict == "yes"
        await asyncio.to_thread(call_api, cluster.env, "POST", rule="redis:GET error")
        await until(lambda: chaos.outcome.had_fault_rules)
        raise asyncio.CancelledError

    with pytest.raises(asyncio.CancelledError):
        await chaos.run_under_traffic(add_rule)
    assert chaos.outcome.verdict == "unknown"
    assert call_api(cluster.env, "GET")["rules"] == []


def test_a_block_has_its_rule_and_its_counts(cluster):
    fault = cluster.fault("redis:INCR:block#1 drop-response")
    with pytest.raises(ClusterError, match="use it in a `with` block"):
        _ = fault.hits
    with cluster.fault("redis:GET drop-request") as outer:
        with fault:
            assert fault.hits == 0
            assert [redis(cluster, "INCR block") for _ in range(2)] == ["", ":2"]
            assert fault.hits == 1
        assert redis(cluster, "GET block") == ""
    assert redis(cluster, "GET block") == "$1"
    assert (fault.matches, fault.hits, outer.hits) == (2, 1, 1)
    for rule, options in ("redis:GET stale", {}), ("redis:GET error", {"probability": 2}):
        with pytest.raises(ClusterError, match=r"stale|probability"), cluster.fault(rule, **options):
            pass


def test_a_rule_without_a_hit_names_similar_requests(cluster, orrery, recwarn):
    warnings.simplefilter("error")  # A test may expect no hit.
    orrery("fault", "add", "redis:INCRBY:missed#2 error")
    with cluster.fault("redis:INCR:missed error"):
        for command in ("INCRBY missed 1", "INCR other", "GET unrelated"):
            redis(cluster, command)
    warning = recwarn.pop(UserWarning)
    assert str(warning.message).endswith("similar requests that passed: redis:INCRBY:missed, redis:INCR:other")
    assert warning.filename == __file__
    assert "'redis:INCRBY:missed#2 error', although 1 matched its pattern" in orrery("fault", "clear").err


def test_a_seed_repeats_the_selection(cluster):
    runs = []
    for _ in range(2):
        with cluster.fault("redis:EXISTS drop-request", probability=0.5, seed=7):
            runs.append([redis(cluster, "EXISTS seed") for _ in range(20)])
    assert runs[0] == runs[1]
    assert set(runs[0]) == {"", ":0"}


@pytest.mark.parametrize("ending", ["heal", "reset", "kill"])
def test_the_hits_survive_the_end_of_a_rule(cluster, ending):
    with cluster.fault("redis:EXISTS drop-request") as fault:
        assert redis(cluster, "EXISTS a") == ""
        if ending == "kill":
            cluster.kill("cache-1")
            cluster.start("cache-1")
        else:
            getattr(cluster, ending)()
        assert redis(cluster, "EXISTS a") == ":0"
        assert fault.hits == 1
    assert fault.hits == 1


def test_a_node_that_was_paused_at_the_end_of_a_block_loses_the_rule(cluster):
    with cluster.fault("redis:EXISTS drop-request") as fault:
        assert redis(cluster, "EXISTS a") == ""
        cluster.pause("cache-1")
    cluster.resume("cache-1")
    assert (redis(cluster, "EXISTS a"), fault.hits) == (":0", 1)


def test_an_attached_cluster_leaves_no_rule(cluster):
    Path(cluster.data_dir, RUN_MARKER).touch()
    with Cluster(attach=True) as attached:
        fault = attached.fault("redis:EXISTS drop-request").__enter__()
        assert (redis(cluster, "EXISTS a"), fault.hits) == ("", 1)
    assert redis(cluster, "EXISTS a") == ":0"


def test_the_http_api_reaches_all_nodes_right_after_a_reset(cluster):
    cluster.reset()
    added = call_api(cluster.env, "POST", rule="*:*:api drop-request")
    (rule,) = added["rules"]
    assert (rule["nodes"], added["failures"]) == (["cache-1", "documents-1"], {})
    assert redis(cluster, "GET api") == ""
    assert call_api(cluster.env, "DELETE", f"/faults/{rule['id']}")["rules"][0]["hits"] == 1
    assert call_api(cluster.env, "GET", token="") == 403
    assert [call_api(cluster.env, "GET", path) for path in ("/requests", "/node-faults")] == [403, 403]


def test_the_http_api_reaches_all_nodes_right_after_a_start_with_tls_and_users(secure):
    cluster, _, env, first_response = secure
    assert (first_response["rules"][0]["nodes"], first_response["failures"]) == (sorted(cluster.pids()), {})
    assert call_api(env, "GET", token=env["ORRERY_TOKEN"])["failures"] == {}
    assert call_api(env, "GET", token="") == 403
    assert [call_api(env, "GET", path) for path in ("/requests", "/node-faults", "/settings")] == [401] * 3


@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
async def test_the_console_shows_rules_as_text_and_heals_them(secure, tmp_path):
    _, _, env, _ = secure
    call_api(env, "DELETE")
    call_api(env, "POST", rule=f"redis:GET:{MARKUP} error")
    url = env["ORRERY_CONSOLE_URL"]
    assert fetch(f"{url.partition('#')[0]}api/fault-rules", context=tls_context(env)) == 401
    async with browser(tmp_path / "profile") as session:
        await session.open("about:blank")
        await session.call("Security.setIgnoreCertificateErrors", ignore=True)  # The cluster has its own CA.
        tab = Tab(session)
        await tab.visit(url)
        await tab.expect("#rules td:first-child", f"redis:GET:{MARKUP} error")
        await tab.expect_text("#verdict", "Fault rules are active")
        await tab.click("#faults button", "Heal")
        await tab.expect("#rules td")
        await tab.expect_text("#events li", "No fault rule is active")
        await tab.assert_clean()
    assert call_api(env, "GET")["rules"] == []


def test_nodes_that_take_no_part_are_reported(secure, orrery, monkeypatch):
    cluster, folder, env, _ = secure
    monkeypatch.setenv("ORRERY_DATA_DIR", str(folder))
    orrery("fault", "add", "etcd:Range:counted#9 drop-request")
    cluster.kill_processes("kv-1")
    url = next(row["endpoints"]["etcd"] for row in json.loads(orrery("status", "--json").out) if row["node"] == "kv-2")
    headers = {"authorization": env["ORRERY_TOKEN"]}
    body = {"key": "Y291bnRlZA==", "serializable": True}
    assert "header" in fetch(f"{url}/v3/kv/range", "POST", headers, body, tls_context(env))
    assert "skipped 1 matching request, because" in orrery("fault", "list").err
    assert list(call_api(env, "GET")["failures"]) == ["kv-1"]
    orrery("pause", "cache-3")
    warnings = orrery("fault", "add", "redis:GET error").err
    assert "requests of cache-3 (it is paused)" in warnings
    assert "requests of kv-1 (it is not running)" in warnings
    assert "rules may remain on cache-3 (it is paused)" in orrery("fault", "clear", code=1).err
    orrery("resume", "cache-3")


@pytest.mark.parametrize("is_enabled", [False, True])
def test_a_server_accepts_rules_only_with_the_setting(tmp_path, orrery, monkeypatch, is_enabled):
    create_key_file(tmp_path / "keys")
    monkeypatch.setenv(KEYS_FILE, str(tmp_path / "keys"))
    client, peer, admin = (f"127.0.0.1:{free_port()}" for _ in range(3))
    settings = {"KV__LISTEN": client, "KV__MEMBERS": f"kv-1={peer}", "ADMIN__LISTEN": admin}
    settings |= {"FAULTS__ENABLED": "true"} if is_enabled else {}
    command = [sys.executable, "-m", "orrery.main", "serve", "kv", "--node", "kv-1", "--data-dir", tmp_path / "data"]
    with subprocess.Popen(command, env=os.environ | {f"ORRERY_{k}": v for k, v in settings.items()}) as server:
        try:
            wait_for("the server listens", lambda: accepts_connections(client), WAIT_S)
            output = orrery("fault", "add", "etcd:Put drop-request", "--admin", admin, code=0 if is_enabled else 1)
            assert ("set [faults] enabled" in output.err) != is_enabled
            assert ("etcd:Put" in orrery("fault", "list", "--admin", admin).out) == is_enabled
        finally:
            server.kill()
