"""The systems under test: Orrery, SeaweedFS and MiniStack with their default durability, and nginx serving files."""

import json
import os
import re
import subprocess
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Protocol

from bench.prerequisites import SEAWEEDFS
from net.s3.signature import Credentials
from tests.conformance.clusters import ORRERY, accepts_connections, wait_for
from tests.unit.free_ports import free_block, free_port

START_S_MAX = 60.0
CREDENTIALS = Credentials("benchmark", "benchmark-secret")


class Store(Protocol):
    urls: Sequence[str]
    """The URLs of all serving processes."""
    credentials: Credentials
    folder: Path
    """The data directory."""

    @property
    def pids(self) -> list[int]: ...

    def close(self) -> None: ...


class Orrery:
    """Three processes with two drives each, started with `orrery up`."""

    def __init__(self, folder: Path, orrery: Path = ORRERY) -> None:
        self.folder = folder
        self._orrery = orrery
        self._run("up", "--services", "objects", "--port-base", str(free_block()), "--detach")
        rows = json.loads(self._run("status", "--json"))
        self._nodes = [row for row in rows if row["service"] == "objects"]
        self.urls = [row["endpoints"]["s3"] for row in self._nodes]
        variables = dict(re.findall(r"^export (\w+)=(.*)$", self._run("env"), re.MULTILINE))
        self.credentials = Credentials(variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"])

    def _run(self, *command: str) -> str:
        arguments = [str(self._orrery), command[0], f"--data-dir={self.folder}", *command[1:]]
        return subprocess.run(arguments, check=True, stdout=subprocess.PIPE, text=True).stdout

    @property
    def pids(self) -> list[int]:
        return [row["pid"] for row in self._nodes]

    def close(self) -> None:
        self._run("down")


class SingleProcess:
    """A store that consists of one server process, which runs in its data directory."""

    def __init__(self, folder: Path, command: Sequence[str], port: int, **environment: str) -> None:
        self.folder = folder
        self.urls = [f"http://127.0.0.1:{port}"]
        self.credentials = CREDENTIALS
        with (folder / "out.log").open("wb") as log:
            self._process = subprocess.Popen(
                command, stdout=log, stderr=log, cwd=folder, env={**os.environ, **environment}
            )
        try:
            wait_for(
                f"{command[0]} accepts connections", partial(accepts_connections, f"127.0.0.1:{port}"), START_S_MAX
            )
        except BaseException:
            self.close()
            raise

    @property
    def pids(self) -> list[int]:
        return [self._process.pid]

    def close(self) -> None:
        self._process.terminate()
        self._process.wait()


class SeaweedFs(SingleProcess):
    """The master, volume server, filer and S3 gateway in one process. By default it keeps one copy, without fsync."""

    def __init__(self, folder: Path) -> None:
        port = free_block()
        config = folder / "s3.json"
        folder.mkdir(parents=True)
        keys = [{"accessKey": CREDENTIALS.id, "secretKey": CREDENTIALS.secret}]
        config.write_text(json.dumps({"identities": [{"name": "bench", "credentials": keys, "actions": ["Admin"]}]}))
        command = [os.path.abspath(SEAWEEDFS.location), "server", f"-dir={folder}", "-s3", f"-s3.config={config}"]
        command += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-s3.port.iceberg=0"]
        # The default of 8 volumes is too few, because each bucket allocates 7 at a time.
        command += ["-volume.max=64", "-volume.preStopSeconds=0"]
        command += [f"-{server}.localSocket={folder}/{server}.sock" for server in ("s3", "filer")]
        self._sockets = []
        for index, server in enumerate(("s3", "master", "volume", "filer")):
            http_port = port + 2 * index
            grpc_port = port + 2 * index + 1
            command += [f"-{server}.port={http_port}", f"-{server}.port.grpc={grpc_port}"]
            self._sockets.append(Path(f"/tmp/seaweedfs-{server}-grpc-{grpc_port}.sock"))  # Not configurable.
        super().__init__(folder, command, port)

    def close(self) -> None:
        self._process.kill()  # A graceful shutdown waits for idle connections, and the data is discarded anyway.
        self._process.wait()
        for socket in self._sockets:
            socket.unlink(missing_ok=True)


class MiniStack(SingleProcess):
    """An emulator of AWS that keeps objects in memory."""

    def __init__(self, folder: Path) -> None:
        port = free_port()
        folder.mkdir(parents=True)
        super().__init__(
            folder,
            [os.path.abspath("build/ministack/bin/ministack")],
            port,
            GATEWAY_PORT=str(port),
            BIND_HOST="127.0.0.1",
            IOT_MTLS_ENABLED="0",  # It would listen on a fixed port.
            SFTP_ENABLED="0",
            DOCKER_HOST=f"unix://{folder}/absent.sock",  # It would remove the containers of other instances.
            TMPDIR=str(folder),
        )


class Nginx(SingleProcess):
    """A static file server: the upper bound for GET on this machine."""

    def __init__(self, folder: Path) -> None:
        port = free_block()
        config = folder / "nginx.conf"
        (folder / "files").mkdir(parents=True)
        # When started as root, the workers would switch to a user that cannot read the temporary directory.
        user = "user root; " if os.geteuid() == 0 else ""
        config.write_text(f"""{user}daemon off; worker_processes 2; pid {folder}/pid; error_log {folder}/error.log;
            events {{}} http {{ access_log off; sendfile on; keepalive_requests 1000000000; server {{
            listen 127.0.0.1:{port}; root {folder}/files;
            dav_methods PUT; create_full_put_path on; client_max_body_size 1g; }} }}
            """)
        super().__init__(folder, ["nginx", "-c", str(config), "-p", str(folder)], port)
