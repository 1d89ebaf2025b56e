"""etcdctl's auth commands against etcd and Orrery, and users in snapshots in both directions."""

import json
import os
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.conformance.clusters import (
    ORRERY,
    OrreryCluster,
    etcd_skip_reason,
    etcdctl_skip_reason,
    free_block,
    wait_for,
)
from tests.conformance.users.conftest import AddUser

SKIP_REASON = etcd_skip_reason() or etcdctl_skip_reason()
pytestmark = pytest.mark.skipif(bool(SKIP_REASON), reason=SKIP_REASON or "")

ROOT = "--user root:secret"
ANN = "--user etcd-ann:one"
SCRIPT = f"""
auth enable
user add root:secret
role add root
role add root
user grant-role root root
user add etcd-ann:one
user add etcd-ann:one
user grant-role etcd-ann writer
role add writer
role grant-permission writer readwrite app/ --prefix
role grant-permission writer read x --from-key
role grant-permission writer write drop
user grant-role etcd-ann writer
auth enable
get app/a
--user etcd-ann:wrong get app/a
--user nobody:wrong get app/a
{ANN} put app/a 1
{ANN} get app/ --prefix
{ANN} get app --prefix
{ANN} put drop 1
{ANN} put drop 2 --prev-kv
{ANN} del x
{ANN} watch other
{ANN} user get etcd-ann
{ANN} user get root
{ANN} role get writer
{ANN} role add other
{ROOT} user delete root
{ROOT} user revoke-role etcd-ann root
{ROOT} role revoke-permission writer missing
{ROOT} role revoke-permission writer drop
{ANN} put drop 3
{ROOT} user add etcd-bob --no-password
{ROOT} user delete etcd-bob
{ROOT} user get etcd-bob
""".strip().splitlines()


TRANSIENT_ERRORS = ("request timed out", "leader changed", "no leader")


def etcdctl(address: str, command: str, **variables: str) -> tuple[int, str]:
    """Runs a command, and repeats it after a leader change."""
    while True:
        status, output = etcdctl_once(address, command, **variables)
        if not any(error in output for error in TRANSIENT_ERRORS):
            return status, output


def etcdctl_once(address: str, command: str, **variables: str) -> tuple[int, str]:
    """Returns the exit status and the output, without the client's log lines."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD")} | variables
    done = subprocess.run(
        ["etcdctl", "--endpoints", address, "--dial-timeout=60s", "--command-timeout=60s", *shlex.split(command)],
        env=environment,
        capture_output=True,
        text=True,
        timeout=180,
        check=False,
    )
    lines = (done.stdout + done.stderr).splitlines()
    return done.returncode, "\n".join(line for line in lines if not line.startswith('{"level"'))


def run_script(address: str) -> list[tuple[str, int, str]]:
    return [(command, *etcdctl(address, command)) for command in SCRIPT]


class SingleEtcd:
    """One etcd member, which has no elections that could change the script's output."""

    def __init__(self, folder: Path) -> None:
        base = free_block()
        self.address = f"127.0.0.1:{base}"
        self._peer = f"http://127.0.0.1:{base + 1}"
        self._folder = folder
        self._process: subprocess.Popen[bytes] | None = None

    def _member_flags(self) -> list[str]:
        flags = f"--name one --initial-cluster one={self._peer} --initial-advertise-peer-urls {self._peer}"
        return [*flags.split(), "--data-dir", str(self._folder)]

    def start(self, snapshot: Path | None = None) -> None:
        if snapshot is not None:
            status, output = etcdctl(
                self.address, shlex.join(["snapshot", "restore", str(snapshot), *self._member_flags()])
            )
            assert status == 0, output
        url = f"http://{self.address}"
        self._process = subprocess.Popen(
            [
                "etcd",
                *self._member_flags(),
                "--listen-peer-urls",
                self._peer,
                "--bcrypt-cost",
                "4",
                "--listen-client-urls",
                url,
                "--advertise-client-urls",
                url,
            ],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env={name: value for name, value in os.environ.items() if not name.startswith("ETCD")},
        )
        wait_for("etcd is healthy", lambda: etcdctl(self.address, "endpoint status")[0] == 0, 180)

    def close(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, list[tuple[str, int, str]]]]:
    """The address of an etcd that has run the script, and the script's output."""
    with closing(SingleEtcd(tmp_path_factory.mktemp("etcd") / "data")) as member:
        member.start()
        output = run_script(member.address)
        assert_script_users_work(member.address)
        yield member.address, output


def assert_script_users_work(address: str) -> None:
    assert etcdctl(address, f"{ANN} get app/a") == (0, "app/a\n1")
    assert etcdctl(address, f"{ANN} put x 1") == (1, "Error: etcdserver: permission denied")
    assert etcdctl(address, "get app/a") == (1, "Error: etcdserver: user name is empty")
    assert etcdctl(address, f"{ROOT} role list") == (0, "root\nwriter")


def test_script_matches_etcd_and_etcd_restores_the_users(
    users_cluster: OrreryCluster, etcd: tuple[str, list[tuple[str, int, str]]], tmp_path: Path
) -> None:
    address = users_cluster.client_addresses[0]
    for service in ("kv", "lock"):
        users_cluster.command("users", "require", service, "--off")
    try:
        wait_for("kv admits all clients", lambda: etcdctl(address, "get a")[0] == 0, 180)
        for command, *expected in etcd[1]:
            status, output = etcdctl_once(address, command)
            if any(error in output for error in TRANSIENT_ERRORS):
                # The first attempt may have taken effect, so the output of the next one is not comparable.
                etcdctl(address, command)
            else:
                assert [status, output] == expected, command
        wait_for(
            "lock requires users", lambda: http_call(users_cluster.lock_addresses[0], "/v1/lock/locks/a")[0] == 401, 180
        )
    finally:
        for service in ("kv", "lock"):
            users_cluster.command("users", "require", service)
    assert etcdctl(address, f"{ROOT} snapshot save {tmp_path}/snapshot.db")[0] == 0
    with closing(SingleEtcd(tmp_path / "data")) as member:
        member.start(tmp_path / "snapshot.db")
        assert_script_users_work(member.address)


def test_orrery_restores_the_users_of_etcd(etcd: tuple[str, object], tmp_path: Path) -> None:
    assert etcdctl(etcd[0], f"{ROOT} snapshot save {tmp_path}/snapshot.db")[0] == 0
    base = str(free_block())

    def orrery(*arguments: str) -> None:
        subprocess.run([ORRERY, *arguments, "--data-dir", tmp_path / "data"], check=True, timeout=300)

    orrery("restore", f"{tmp_path}/snapshot.db", "--port-base", base)
    try:
        orrery("up", "--services", "kv", "--detach")
        assert_script_users_work(f"127.0.0.1:{base}")
    finally:
        orrery("down")


def test_environment_logs_etcdctl_in_as_root(users_cluster: OrreryCluster, users_env: dict[str, str]) -> None:
    address = users_cluster.client_addresses[0]
    assert etcdctl(address, "put greeting hello", ETCDCTL_USER=users_env["ETCDCTL_USER"]) == (0, "OK")


def test_shared_user_logs_in_at_the_json_gateway(users_cluster: OrreryCluster, add_user: AddUser) -> None:
    password = add_user("etcd-json", "kv read --prefix j")["password"]
    address = users_cluster.client_addresses[0]
    login = json.dumps({"name": "etcd-json", "password": password})
    wait_for("kv knows the user", lambda: http_call(address, "/v3/auth/authenticate", login)[0] == 200, 180)
    token = json.loads(http_call(address, "/v3/auth/authenticate", login)[1])["token"]
    assert http_call(address, "/v3/kv/range", '{"key": "ag==", "serializable": true}', token)[0] == 200
    assert http_call(address, "/v3/kv/txn", '{"compare": [{"key": "aw=="}]}', token)[0] == 403


def http_call(address: str, path: str, body: str | None = None, token: str = "") -> tuple[int, bytes]:
    with closing(HTTPConnection(address, timeout=60)) as connection:
        connection.request("GET" if body is None else "POST", path, body, {"Authorization": token} if token else {})
        response = connection.getresponse()
        return response.status, response.read()
