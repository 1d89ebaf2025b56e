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
        state, asks = (json.loads(path.read_bytes()) for path in (self._state, self._asks))
        files = asks["certificate"]
        tls = cast("ClientCertificate", SimpleNamespace(**files)) if files else None
        condition = []
        samples = {}
        measured = []
        for name, known in state["nodes"].items():
            pid = known["pid"] if is_alive(known["pid"], known["start"]) else None
            shown = "crashed" if known["desired"] == "running" else known["desired"]
            role = ""
            if pid is not None and is_process_suspended(pid):
                shown = "paused"
            elif pid is not None:
                host, port = asks["nodes"][name]
                shown = "unready"
                with suppress(Unreachable, ValueError):
                    role = json.loads(admin_request(host, port, "/info", ANSWER_S_MAX, tls=tls).body)["role"]
                    if admin_request(host, port, "/readyz", ANSWER_S_MAX, tls=tls).status == 200:
                        shown = "running"
                sample = scrape_metrics(host, port, tls)
                if sample is not None:
                    samples[name] = sample
                    found = compute_rates(self._samples[name], sample) if name in self._samples else None
                    if found is not None:
                        measured.append((known["service"], found))
            condition.append({"node": name, "state": shown, "pid": pid, "role": role})
        self._samples = samples
        self._history.append(
            {"at_s": time.time(), **aggregate_by_service(measured)},
            {"processes": condition, "cuts": state.get("cuts", []), "lacks": {}},
        )
