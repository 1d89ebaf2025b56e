"""`orrery run` and `[create]`, with real services."""

import json
import os
import pty
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from orrery.supervision import processes
from plugin.local.liveness import is_alive, process_start_time
from plugin.local.state import ClusterDirectory
from tests.unit.free_ports import AUTO_PORT_RANGE, free_port

pytestmark = pytest.mark.slow

ORRERY = [sys.executable, "-m", "orrery.main"]
RUN = [*ORRERY, "run", "--services", "etcd", "--"]
RESOURCES = """\
services = ["s3", "sqs"]
profile = "small"
[create]
buckets = [{ name = "assets", public = true, versioning = true }]
queues = ["dead.fifo", { name = "jobs", attributes = { VisibilityTimeout = 5 } }]
topics = [{ name = "orders", partitions = 2, config = { "retention.ms" = 60000 } }]
[env]
REGION = "eu-west-1"
AWS_REGION = "${REGION}"
"""
INSPECT = """
import os, subprocess, sys, botocore.session
def orrery(*words): return subprocess.check_output([sys.executable, "-m", "orrery.main", *words], text=True)
s3, sqs = map(botocore.session.Session().create_client, ("s3", "sqs"))
assert s3.get_bucket_versioning(Bucket="assets")["Status"] == "Enabled"
assert s3.get_bucket_policy_status(Bucket="assets")["PolicyStatus"]["IsPublic"]
def attribute(queue, name): return sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=[name])["Attributes"][name]
assert (attribute("dead.fifo", "FifoQueue"), attribute("jobs", "VisibilityTimeout")) == ("true", "5")
assert ":eu-west-1:" in attribute("jobs", "QueueArn")
with open("orrery.toml", "r+") as file:
    text = file.read().replace("= 5", "= 7").replace("= 2", "= 3").replace("60000", "70000")
    text = text.replace("public = true", "public = false")
    file.seek(0), file.write(text)
orrery("up", "-d")
assert attribute("jobs", "VisibilityTimeout") == "7"
try: sys.exit(s3.get_bucket_policy(Bucket="assets"))
except s3.exceptions.ClientError as error: assert "NoSuchBucketPolicy" in str(error)
print(orrery("broker", "topic", "describe", "orders", "--json"))
"""


@pytest.fixture(autouse=True)
def temporary(tmp_path, monkeypatch):
    """Returns the directory of the temporary clusters, which must be empty after each test."""
    (tmp_path / "tmp").mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TMPDIR", str(tmp_path / "tmp"))
    monkeypatch.setenv("ORRERY_PORT_RANGE", AUTO_PORT_RANGE)
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).resolve().parents[4]), prepend=os.pathsep)
    yield tmp_path / "tmp"
    assert list((tmp_path / "tmp").iterdir()) == []


def run(*command, **options):
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False, **options)


@pytest.mark.parametrize("workers", ["0", "2"])
def test_requests_are_saved_across_a_reset_and_from_each_worker(workers, monkeypatch):
    monkeypatch.delenv("PYTEST_XDIST_WORKER", raising=False)
    monkeypatch.delenv("PYTEST_XDIST_WORKER_COUNT", raising=False)
    Path("orrery.toml").write_text('services = ["redis"]')
    Path("test_it.py").write_text(
        """
import socket, pytest, urllib.parse

@pytest.mark.parametrize("key", ["before", "after"])
def test_it(clean_orrery, key):
    url = urllib.parse.urlsplit(clean_orrery.env["REDIS_URL"])
    with socket.create_connection((url.hostname, url.port)) as connection:
        connection.sendall(f"SET {key} 1\\r\\n".encode())
        assert connection.recv(5) == b"+OK\\r\\n"
"""
    )
    command = sys.executable, "-m", "pytest", "--numprocesses", workers, "--basetemp", "scratch"
    result = run(*ORRERY, "run", "--requests", "log", "--", *command)
    assert result.returncode == 0, result.stdout + result.stderr
    *entries, last = map(json.loads, Path("log").read_text().splitlines())
    assert sorted(entry["resources"] for entry in entries) == [["after"], ["before"]]
    assert last == {"is_complete": True}


def test_streams_exit_code_and_environment(monkeypatch, temporary):
    removed = ("AWS_ENDPOINT_URL_S3", "AWS_PROFILE", "AWS_SESSION_TOKEN", "ETCDCTL_USER")
    for name in (*removed, "REDIS_URL", "ORRERY_DATA_DIR", "AWS_STORAGE_BUCKET_NAME", "https_proxy"):
        monkeypatch.setenv(name, "inherited")
    Path("orrery.toml").write_text('dev = true\n[create]\ncommands = ["echo seed"]\n[env]\nKV = "${ETCDCTL_ENDPOINTS}"')
    script = """import json, os, urllib.request
print(json.dumps({**os.environ, "input": input()}))
try: urllib.request.urlopen(os.environ["KV"] + "/v3/kv/put", b"{}")
except OSError: exit(3)"""
    done = run(*RUN, sys.executable, "-c", script, input="typed\n")
    seen = json.loads(done.stdout)
    assert (done.returncode, seen["input"], seen["AWS_STORAGE_BUCKET_NAME"]) == (3, "typed", "inherited")
    assert not seen.keys() & removed
    assert seen["REDIS_URL"] == "inherited"  # The cluster has no cache, so this is the user's own server.
    assert Path(seen["ORRERY_DATA_DIR"]).parent == Path(seen["AWS_CONFIG_FILE"]).parents[1] == temporary
    assert "127.0.0.1" in seen["NO_PROXY"]
    assert seen["GRADLE_OPTS"].endswith("-Dorg.gradle.daemon=false")
    assert seen["DISABLE_SPRING"] == "1"
    assert "seed\n" in done.stderr
    assert "etcd:Put" in done.stderr


@pytest.mark.parametrize(("command", "code"), [("./absent", 127), ("/", 126)])
def test_a_command_that_cannot_start(command, code):
    assert run(*RUN, command).returncode == code


def test_a_failed_seed_does_not_run_the_command():
    Path("orrery.toml").write_text('[create]\ncommands = ["exit 4"]')
    done = run(*RUN, "echo", "ran")
    assert (done.returncode, done.stdout) == (1, "")
    assert "line 2: `exit 4` exited with code 4" in done.stderr


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux exposes the environment of background processes")
@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 143), (signal.SIGKILL, -9)])
def test_nothing_is_left_after_a_signal(number, code, temporary):
    script = "sleep 600 & echo $$ $! $ORRERY_DATA_DIR; wait"
    with subprocess.Popen([*RUN, "sh", "-c", script], stdout=subprocess.PIPE, text=True) as process:
        *pids, data_dir = process.stdout.readline().split()
        pids.append(json.loads(Path(data_dir, "state.json").read_text())["nodes"]["kv-1"]["pid"])
        started = {int(pid): process_start_time(int(pid)) for pid in pids}
        process.send_signal(number)
        assert process.wait() == code
    while number == signal.SIGKILL and any(temporary.iterdir()):
        time.sleep(0.02)
    assert not any(is_alive(*each) for each in started.items())


def test_the_command_has_the_terminal_and_gets_one_interrupt():
    script = """import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT, signal.SIGTERM])
assert open("/dev/tty").readline() == "typed\\n"
print("waiting", flush=True)
signal.sigwait([signal.SIGINT])
os.kill(os.getppid(), signal.SIGTERM)  # It is forwarded after any second interrupt.
signal.sigwait([signal.SIGTERM])
exit(6 if signal.SIGINT in signal.sigpending() else 5)"""
    terminal, device = pty.openpty()
    login = "import os, sys; os.login_tty(0); os.execv(sys.argv[1], sys.argv[1:])"
    with subprocess.Popen([sys.executable, "-c", login, *RUN, sys.executable, "-c", script], stdin=device) as process:
        os.close(device)
        os.write(terminal, b"typed\n")
        screen = b""
        while b"waiting" not in screen:
            screen += os.read(terminal, 1000)
        os.write(terminal, b"\x03")
        assert process.wait() == 5
    os.close(terminal)


@pytest.mark.rotating
def test_resources_are_created_and_updated_with_users_and_tls():
    Path("orrery.toml").write_text(RESOURCES)
    done = run(*ORRERY, "run", "--users", "--secure", "--", sys.executable, "-c", INSPECT)
    assert done.returncode == 0, done.stderr
    topic = json.loads(done.stdout)
    assert (len(topic["partitions"]), topic["configs"]) == (3, {"retention.ms": "70000"})


def test_a_moved_port_does_not_lead_to_another_server_on_the_files_port():
    with socket.create_server(("127.0.0.1", port := free_port())):
        Path("orrery.toml").write_text(f'services = ["etcd"]\nports = {{ etcd = {port} }}')
        script = f"import socket; socket.create_connection(('127.0.0.1', {port}))"
        result = run(*ORRERY, "run", "--ports", "auto", "--", sys.executable, "-c", script)
        has_namespaces = "has a private network" in result.stderr
        assert ("ConnectionRefusedError" if has_namespaces else "would reach that server") in result.stderr
        assert run(*ORRERY, "run", "--ports", "etcd=off", "--", "true").returncode == 0
    assert run(*ORRERY, "run", "--", *ORRERY, "run", "--ports", "auto", "--", "true").returncode == 0


@pytest.mark.parametrize("is_moved", [False, True])
def test_the_nodes_exit_when_their_directory_is_replaced(is_moved):
    options = ["--services", "etcd", "--profile", "small", "--port-base", "auto", "--data-dir", "deleted"]
    assert run(*ORRERY, "up", "-d", *options).returncode == 0
    state = ClusterDirectory("deleted").require_state()
    node = state.nodes["kv-1"]
    try:
        os.kill(node.pid, signal.SIGSTOP)
        if is_moved:
            Path("deleted").rename("moved")
            os.kill(node.pid, signal.SIGTERM)
        else:
            shutil.rmtree("deleted")
        Path("deleted/data/kv-1").mkdir(parents=True)
        os.kill(node.pid, signal.SIGCONT)
        assert processes.wait_for_exit(node.pid, node.start, 60)
        assert not any(Path("deleted/data/kv-1").iterdir())
    finally:
        processes.send_signal(node.pid, node.start, signal.SIGKILL)
        processes.send_signal(state.console_pid, state.console_start, signal.SIGKILL)


def test_a_script_needs_no_shebang_line():
    Path("script").write_text('echo "$1"')
    Path("script").chmod(0o700)
    assert run(*RUN, "./script", "a b").stdout == "a b\n"
    Path("script").write_bytes(b"\x7fELF\0")
    assert run(*RUN, "./script").returncode == 126


def test_a_closed_standard_error_and_an_ascii_locale_are_handled():
    Path("orrery.toml").write_text('services = ["etcd"]\n[create]\ncommands = ["true"]')
    assert run("sh", "-c", '"$@" 2>&-', "sh", *ORRERY, "run", "--", "true").returncode == 0
    Path("orrery.toml").write_text('services = ["etcd"]\n[create]\ncommands = ["true"]\n[env]\nA = "\\u00e9"')
    result = run("env", "LC_ALL=C", "PYTHONUTF8=0", "PYTHONCOERCECLOCALE=0", *ORRERY, "run", "--", "true")
    assert "Traceback" not in result.stderr


@pytest.mark.rotating
def test_the_console_of_a_temporary_cluster_is_served_again_after_a_reset():
    program = """
import os, urllib.request
from orrery.testing import Cluster
url = os.environ["ORRERY_CONSOLE_URL"]
with Cluster(attach=True) as cluster:
    cluster.reset()
    assert urllib.request.urlopen(url).status == 200
print(url)
"""
    result = run(*ORRERY, "run", "--services", "etcd", "--console", "--", sys.executable, "-c", program)
    assert result.returncode == 0, result.stderr
    assert f"Console: {result.stdout}" in result.stderr
