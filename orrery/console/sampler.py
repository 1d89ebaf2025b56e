"""Samples the cluster for the history while the console is idle.

It collects only plot data, liveness and roles, to keep imports minimal. `observer.py` collects the rest.
"""

import json
import time
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

from orrery.console.history import HistoryWriter
from orrery.console.samples import ANSWER_S_MAX, MetricsSample, aggregate_by_service, compute_rates, scrape_metrics
from plugin.admin_client import Unreachable, admin_request
from plugin.local.liveness import is_alive, is_process_suspended

if TYPE_CHECKING:
    from cluster.deployment.topology import ClientCertificate


class HistorySampler:
    """Writes the console's metrics history, computing rates from each process's previous sample."""

    def __init__(self, state: Path, asks: Path, history: Path) -> None:
        """Creates a sampler from the paths of the cluster state, scrape settings (`asks`) and output history."""
        self._state = state
        self._asks = asks
        self._history = HistoryWriter(history)
        self._samples: dict[str, MetricsSample] = {}

    def record_sample(self) -> None:
        """Appends a cluster sample to the history. Raises OSError, or ValueError or KeyError on version skew."""
        state = json.loads(self._state.read_bytes())
        asks = json.loads(self._asks.read_bytes())
        files = asks["certificate"]
        tls = cast("ClientCertificate", SimpleNamespace(**files)) if files else None
        processes = []
        samples = {}
        measured = []
        for name, node in state["nodes"].items():
            pid = node["pid"]
            role = ""
            if not is_alive(pid, node["start"]):
                pid = None
            if pid is None:
                condition = "crashed" if node["desired"] == "running" else node["desired"]
            elif is_process_suspended(pid):
                condition = "paused"
            else:
                host, port = asks["nodes"][name]
                condition, role = _probe(host, port, tls)
                if (sample := scrape_metrics(host, port, tls)) is not None:
                    samples[name] = sample
            if name in samples and name in self._samples:
                rates = compute_rates(self._samples[name], samples[name])
                if rates is not None:
                    measured.append((node["service"], rates))
            processes.append({"node": name, "state": condition, "pid": pid, "role": role})
        self._samples = samples
        self._history.append(
            {"at_s": time.time(), **aggregate_by_service(measured)},
            {"processes": processes, "cuts": state.get("cuts", []), "lacks": {}},
        )


def _probe(host: str, port: int, tls: "ClientCertificate | None") -> tuple[str, str]:
    """Returns `running` or `unready` for a live process, and its role, which is empty if it does not respond."""
    role = ""
    with suppress(Unreachable, ValueError):
        info = admin_request(host, port, "/info", ANSWER_S_MAX, tls=tls)
        role = json.loads(info.body)["role"]
        if admin_request(host, port, "/readyz", ANSWER_S_MAX, tls=tls).status == 200:
            return "running", role
    return "unready", role
