"""`kill-client`, `silence`, `outage` and `--http`, in the cluster of a command."""

import http.client
import json
import select
import shutil
import signal
import socket
import subprocess
import sys
import threading
import uuid
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import urlsplit

import pytest

from orrery.backup.cluster import local_cluster
from orrery.node.serve import read_config
from orrery.project.controller_process import ControllerProcess
from plugin.local.state import ClusterDirectory
from services.postgres.server.installation import find_installation
from tests.conformance.clients import ROOT
from tests.conformance.clusters import wait_for
from tests.conformance.faults.rules import fault_rule
from tests.unit.free_ports import AUTO_PORT_RANGE

clients = pytest.importorskip("tests.conformance.faults.command_clients")

WAIT_S = 60
WRITES = {
    "redis": "INCR",
    "sqs": "CreateQueue",
    "etcd": "Put",
    "kafka": "Produce",
    "postgres": "CREATE",
    "smtp": "DATA",
    "http": "POST",
}
each_protocol = pytest.mark.parametrize("protocol", WRITES)


class Provider(BaseHTTPRequestHandler):
    """A test's server. It has one thread, so an idle connection would block all other clients."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"] or 0))
        self.server.requests[self.path] = self.headers
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


class Command:
    """A cluster as `orrery run --http` starts it, with `command_clients.py` as its command."""

    def __init__(self, controller, provider):
        self.controller = controller
        self.provider = provider
        self.services = "cache,broker,kv,notifications"
        try:
            find_installation()
            self.services += ",postgres"
        except ValueError:
            pass
        settings = ["broker.default_partitions=1"]
        self.env = controller.start_cluster(
            port_base=None, timeout=WAIT_S, services=self.services, settings=settings, http=True
        )
        self.env["PROVIDER_URL"] = f"http://localhost:{provider.server_port}"
        self.process = self.start(sys.executable, "-m", clients.__name__)

    def start(self, *command):
        pipe = subprocess.PIPE
        process = subprocess.Popen(command, cwd=ROOT, env=self.env, stdin=pipe, stdout=pipe, text=True)
        self.controller.request("watch_command", pid=process.pid)
        return process

    def python(self, source):
        """Runs a program as another command, and returns its exit code and output."""
        process = self.start(sys.executable, "-c", f"input()\n{source}")
        output, _ = process.communicate("\n", WAIT_S)
        return process.returncode, output

    def fault(self, rule):
        return fault_rule(self.controller.data_dir, rule)

    def send(self, protocol, name):
        if protocol == "postgres" and protocol not in self.services:
            pytest.skip("PostgreSQL is not installed")
        print(protocol, name, file=self.process.stdin, flush=True)

    def exit_code(self):
        return int(self.process.stdout.readline())

    def is_applied(self, protocol, name, rule):
        if protocol == "http":
            return f"/{name}" in self.provider.requests
        is_applied = clients.is_applied(self.env, protocol, name)
        return faulted(rule).hints.is_applied if is_applied is None else is_applied

    def proxy_request(self, method, url, headers=None):
        """Sends a request to the gateway as to a proxy, and returns the status."""
        proxy = urlsplit(self.env["ORRERY_HTTP_PROXY"])
        with closing(http.client.HTTPConnection(proxy.hostname, proxy.port, WAIT_S)) as connection:
            connection.request(method, url, headers=headers or {})
            return connection.getresponse().status


@pytest.fixture(scope="module")
def controller():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ORRERY_PORT_RANGE", AUTO_PORT_RANGE)
        started = ControllerProcess()
    with closing(started):
        yield started


@pytest.fixture(scope="module")
def command(controller):
    with HTTPServer(("127.0.0.1", 0), Provider) as provider:
        provider.requests = {}
        threading.Thread(target=provider.serve_forever, args=(0.05,), daemon=True).start()
        started = Command(controller, provider)
        yield started
        started.process.communicate(timeout=WAIT_S)
        provider.shutdown()


@pytest.fixture
def name():
    return f"n{uuid.uuid4().hex[:8]}"


def rule_for(command, protocol, fault):
    if protocol == "postgres" and protocol not in command.services:
        pytest.skip("PostgreSQL is not installed")
    return command.fault(f"{protocol}:{WRITES[protocol]}#1 {fault}")


def logged(rule, count, is_wanted):
    def read():
        return [entry for entry in rule.entries(with_derived_kinds=True) if is_wanted(entry)]

    wait_for("the requests are logged", lambda: len(read()) >= count, WAIT_S, 0.02)
    return read()


def faulted(rule):
    (entry,) = logged(rule, 1, lambda entry: entry.fault)
    return entry


@each_protocol
@pytest.mark.parametrize(("fault", "is_applied"), [("kill-client", False), ("kill-client-after", True)])
def test_the_sender_is_killed(command, name, protocol, fault, is_applied):
    with rule_for(command, protocol, fault) as rule:
        command.send(protocol, name)
        assert command.exit_code() == -signal.SIGKILL
        assert (faulted(rule).fault, faulted(rule).hints.is_applied, rule.hits) == (fault, is_applied, 1)
        assert command.is_applied(protocol, name, rule) == is_applied


@each_protocol
def test_silence_lasts_until_the_rules_are_cleared(command, name, protocol):
    with rule_for(command, protocol, "silence") as rule:
        command.send(protocol, name)
        wait_for("the request has the fault", lambda: rule.hits, WAIT_S, 0.02)
        if protocol != "smtp":
            wait_for("it is applied", lambda: command.is_applied(protocol, name, rule), WAIT_S, 0.02)
        readable, _, _ = select.select([command.process.stdout], [], [], 0.1)
        assert not readable
    assert command.exit_code() == 0


def test_silence_counts_empty_polls(command, name):
    sqs = clients.sqs(command.env)
    queue = sqs.create_queue(QueueName=name)["QueueUrl"]
    with command.fault(None) as log:
        sqs.receive_message(QueueUrl=queue)
        clients.redis_call(command.env, f"RPOP {name}")
        clients.redis_call(command.env, f"BLPOP {name} 0.01")
        polls = logged(log, 3, lambda entry: entry.hints and entry.hints.worthwhile_kinds)
    assert [entry.hints.worthwhile_kinds for entry in polls] == [["silence"]] * 3
    calls = {
        "sqs:ReceiveMessage": lambda: sqs.receive_message(QueueUrl=queue),
        "redis:BLPOP": lambda: clients.redis_call(command.env, f"BLPOP {name} 0.01"),
    }
    for target, call in calls.items():
        poll = threading.Thread(target=call)
        with command.fault(f"{target}#1 silence") as rule:
            poll.start()
            wait_for("the poll has the fault", lambda: rule.hits, WAIT_S, 0.02)
            poll.join(0.2)
            assert poll.is_alive()
        poll.join()


def test_the_hints_of_a_read_and_a_write(command, name):
    with command.fault(None) as log:
        for call in (f"GET {name}", f"INCR {name}", "PING"):
            clients.redis_call(command.env, call)
        read, write, ping = (entry.hints for entry in logged(log, 3, lambda entry: entry.protocol == "redis"))
    derived = ["silence", "outage", "kill-client", "kill-client-after"]
    assert read.kinds[-4:] == write.worthwhile_kinds[-4:] == ping.kinds[-4:] == derived
    assert (read.worthwhile_kinds[-2:], ping.worthwhile_kinds) == (derived[:2], [])


@pytest.mark.parametrize("fault", ["kill-client", "kill-client-after"])
def test_a_process_outside_the_command_gets_no_fault(command, name, fault):
    arguments = [sys.executable, "-c", redis_program(f"call(connect(), 'INCR {name}')")]
    with command.fault(f"redis:INCR {fault}") as rule:
        outsider = subprocess.run(arguments, env=command.env, capture_output=True, text=True, check=False)
        assert (outsider.returncode, outsider.stdout, rule.hits) == (0, ":1\n", 0)


def redis_program(source):
    return f"""
import os, socket, urllib.parse
def connect():
    url = urllib.parse.urlsplit(os.environ["REDIS_URL"])
    return socket.create_connection((url.hostname, url.port))
def call(connection, command):
    connection.sendall(command.encode() + b"\\r\\n")
    print(connection.recv(100).decode().strip(), flush=True)
{source}"""


def test_a_fork_that_shares_its_parents_socket_is_killed(command, name):
    source = f"""
connection = connect()
if (child := os.fork()) == 0:
    call(connection, "INCR {name}")
    os._exit(0)
print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""
    with command.fault("redis:INCR kill-client"):
        assert command.python(redis_program(source)) == (0, "-9\n")


def test_a_call_to_a_loopback_server_is_logged_and_unchanged(command, name):
    url = f"{command.env['PROVIDER_URL']}/{name}"
    headers = {"Host": "pay.example.org", "X-Forwarded-For": "192.0.2.1"}
    with command.fault(None) as log:
        assert command.proxy_request("POST", f"{url}?amount=1", headers) == 200
        assert command.proxy_request("POST", url, {"Idempotency-Key": "1"}) == 200
        entries = logged(log, 2, lambda entry: entry.protocol == "http")
    assert [(entry.resources, entry.hints.is_idempotent) for entry in entries] == [
        ([f"/{name}"], False),
        ([f"/{name}"], True),
    ]
    received = {key.lower(): value for key, value in command.provider.requests[f"/{name}?amount=1"].items()}
    sent = {key.lower(): value for key, value in headers.items()}
    assert received == sent | {"accept-encoding": "identity", "content-length": "0"}


def test_a_server_that_does_not_listen_gives_no_response(command):
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        _, port = reserved.getsockname()
        with pytest.raises(ConnectionError):
            command.proxy_request("POST", f"http://127.0.0.1:{port}/")


def test_a_backup_does_not_record_the_proxy(command):
    source = local_cluster(ClusterDirectory(command.controller.data_dir))
    assert "gateway" not in source.record.settings


def test_the_command_can_start_a_node_of_its_own(command):
    config = read_config("gateway", None, command.env)
    assert not config.gateway.loopback_proxy


@pytest.mark.parametrize(
    ("method", "target"),
    [
        ("CONNECT", "127.0.0.1:{port}"),
        ("CONNECT", "http://127.0.0.1:{port}/{name}"),
        ("POST", "https://127.0.0.1:{port}/{name}"),
        ("POST", "http://0.0.0.0:{port}/{name}"),  # It would reach the provider, but is no loopback address.
        ("POST", "http://127.0.0.1:99999/{name}"),
    ],
)
def test_nothing_else_is_proxied(command, name, method, target):
    target = target.format(port=command.provider.server_port, name=name)
    assert command.proxy_request(method, target, {"Host": "localhost"}) in (400, 403, 405, 501)
    assert f"/{name}" not in command.provider.requests


def test_a_request_for_a_service_of_orrery_is_logged_once(command, name):
    with command.fault("http:* drop-request") as rule:
        command.proxy_request("POST", command.env["AWS_ENDPOINT_URL_SQS"])
        command.send("sqs", name)
        assert command.exit_code() == 0
        logged(rule, 1, lambda entry: entry.operation == "CreateQueue")
        assert (rule.hits, [entry for entry in rule.entries() if entry.protocol == "http"]) == (0, [])


PYTHON_CALLS = {
    "urllib.request": "urllib.request.urlopen(url, b'')",
    "requests": "requests.post(url)",
    "httpx": "httpx.post(url)",
    "aiohttp": "asyncio.run(aiohttp_post(url))",
}
PYTHON_PROGRAM = """
import asyncio, {module}
async def aiohttp_post(url):
    async with aiohttp.ClientSession() as session:
        await session.post(url)
for url in {urls}:
    try:
        {call}
        print("ok")
    except Exception:
        print("failed")
"""
NODE_CALLS = {
    "fetch": "fetch(url, {method: 'POST'})",
    "http": "new Promise((ok, fail) => http.request(url, {method: 'POST'}, ok).on('error', fail).end())",
}


def client_urls(command, name):
    """Returns URLs of the provider that get a fault, that pass the gateway, and that are not on loopback."""
    port = command.provider.server_port
    return [f"http://127.0.0.1:{port}/{name}", f"http://localhost:{port}/ok", f"http://0.0.0.0:{port}/{name}"]


@pytest.mark.parametrize("module", PYTHON_CALLS)
def test_a_python_client_gets_faults_only_on_loopback(command, name, module):
    pytest.importorskip(module)
    source = PYTHON_PROGRAM.format(module=module, urls=client_urls(command, name), call=PYTHON_CALLS[module])
    with command.fault(f"http:POST:/{name} drop-request"):
        assert command.python(source) == (0, "failed\nok\nok\n")
    assert command.provider.requests["/ok"]["host"] == f"localhost:{command.provider.server_port}"


@pytest.mark.skipif(shutil.which("node") is None, reason="node is not installed")
@pytest.mark.parametrize("client", NODE_CALLS)
def test_a_node_client_gets_faults_only_on_loopback(command, name, client):
    source = f"""(async () => {{
        for (const url of {json.dumps(client_urls(command, name))})
            console.log(await {NODE_CALLS[client]}.then(() => "ok", () => "failed"));
        process.exit();
    }})()"""
    with command.fault(f"http:POST:/{name} drop-request"):
        output, _ = command.start("node", "-e", source).communicate(timeout=WAIT_S)
    assert output == "failed\nok\nok\n"
    assert command.provider.requests["/ok"]["host"] == f"localhost:{command.provider.server_port}"


def test_the_applications_own_sitecustomize_still_runs(command, tmp_path):
    (tmp_path / "sitecustomize.py").write_text("print('customized')")
    env = command.env | {"PYTHONPATH": f"{command.env['PYTHONPATH']}:{tmp_path}"}
    assert subprocess.check_output([sys.executable, "-c", ""], env=env, text=True) == "customized\n"


@pytest.mark.rotating
def test_a_test_under_orrery_run_can_kill_its_worker_after_a_reset(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTEST_XDIST_WORKER_COUNT", raising=False)  # A worker would start a cluster of its own.
    worker = redis_program("call(connect(), 'INCR jobs')")
    (tmp_path / "test_worker.py").write_text(f"""
import subprocess, sys
def test_worker(orrery_cluster):
    orrery_cluster.reset()
    with orrery_cluster.fault("redis:INCR#1 kill-client") as fault:
        assert subprocess.run([sys.executable, "-c", {worker!r}]).returncode == -9
    assert fault.hits == 1
""")
    run = [sys.executable, "-m", "orrery.main", "run", "--services", "cache", "--"]
    subprocess.run([*run, sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, check=True)
