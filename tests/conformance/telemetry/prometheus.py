"""Debian's Prometheus as a reference server, and a client for the HTTP API that it shares with Orrery."""

import json
import math
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from cramjam import snappy

from cluster.pb.orrery.telemetry.v1 import remote_write_pb2 as pb
from tests.conformance.clusters import START_SECONDS_MAX, wait_for
from tests.unit.free_ports import free_port

TIMEOUT_S = 60.0
RELATIVE_TOLERANCE = 1e-9
"""Sums depend on the order of their terms, so equal results can differ in the last digits."""
WRITE_HEADERS = {
    "content-type": "application/x-protobuf",
    "content-encoding": "snappy",
    "x-prometheus-remote-write-version": "0.1.0",
}

Labels = tuple[tuple[str, str], ...]
Samples = dict[tuple[Labels, float], float]
"""Sample values by series and Unix time in seconds."""


def http_request(url: str, body: bytes | None = None, headers: Mapping[str, str] | None = None) -> bytes:
    """Returns the response body of a GET, or of a POST if there is a `body`. Raises OSError."""
    try:
        with urllib.request.urlopen(urllib.request.Request(url, body, dict(headers or {})), timeout=TIMEOUT_S) as reply:
            return bytes(reply.read())
    except urllib.error.HTTPError as error:
        with error:
            raise OSError(f"{url} returned {error.code}: {error.read().decode(errors='replace')}") from None


def call_api(url: str, path: str, parameters: Mapping[str, object]) -> Any:
    """Returns the `data` field of a response from `/api/v1/PATH`. Raises OSError."""
    return json.loads(http_request(f"{url}/api/v1/{path}?{urlencode(parameters)}"))["data"]


def to_samples(result: Iterable[Mapping[str, Any]]) -> Samples:
    """Converts a vector or a matrix in the API's format."""
    return {
        (tuple(sorted(series["metric"].items())), float(time_s)): float(value)
        for series in result
        for time_s, value in series.get("values") or [series["value"]]
    }


def query(url: str, expression: str, **parameters: object) -> Samples:
    """Runs an instant query, or a range query if the parameters include `step`. Raises OSError."""
    path = "query_range" if "step" in parameters else "query"
    return to_samples(call_api(url, path, {"query": expression, **parameters})["result"])


def differences(actual: Samples, expected: Samples) -> list[str]:
    """Describes each sample that is missing, unexpected or different."""
    return [
        f"{key}: {actual.get(key)} instead of {expected.get(key)}"
        for key in sorted(actual.keys() | expected.keys())
        if key not in actual or key not in expected or not _is_close(actual[key], expected[key])
    ]


def _is_close(first: float, second: float) -> bool:
    return math.isclose(first, second, rel_tol=RELATIVE_TOLERANCE) or (math.isnan(first) and math.isnan(second))


def encode_series(labels: Mapping[str, str], samples: Iterable[tuple[int, float]] = ()) -> bytes:
    """Encodes a remote write `TimeSeries`. A sample is a Unix time in milliseconds and a value."""
    return pb.TimeSeries(
        labels=[pb.Label(name=name, value=value) for name, value in sorted(labels.items())],
        samples=[pb.Sample(timestamp=time_ms, value=value) for time_ms, value in samples],
    ).SerializeToString()


def encode_write_request(series: Iterable[bytes]) -> bytes:
    """Returns the compressed body of a remote write request."""
    return bytes(snappy.compress_raw(pb.WriteRequest(timeseries=series).SerializeToString()))


class Prometheus:
    """One Prometheus process on loopback, with the remote write receiver and the admin API enabled."""

    def __init__(self, folder: Path, config: str = "", features: Iterable[str] = ()) -> None:
        """In `config`, the text `SELF` is replaced with the server's own address."""
        address = f"127.0.0.1:{free_port()}"
        self.url = f"http://{address}"
        self.data_dir = folder / "data"
        self._log = folder / "prometheus.log"
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "prometheus.yml").write_text(config.replace("SELF", address))
        command = ["prometheus", f"--config.file={folder / 'prometheus.yml'}", f"--storage.tsdb.path={self.data_dir}"]
        command += [f"--web.listen-address={address}", "--web.enable-remote-write-receiver", "--web.enable-admin-api"]
        command += [f"--enable-feature={each}" for each in features]
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.urls = [self.url]
        self.pids = [self._process.pid]
        try:
            wait_for("Prometheus is ready", self._is_ready, START_SECONDS_MAX)
        except BaseException:
            self.close()
            raise

    def _is_ready(self) -> bool:
        assert self._process.poll() is None, self._log.read_text(errors="replace")
        try:
            return bool(http_request(f"{self.url}/-/ready"))
        except OSError:
            return False

    def close(self) -> None:
        self._process.kill()  # A graceful shutdown flushes remote write, and the data is discarded anyway.
        self._process.wait()
