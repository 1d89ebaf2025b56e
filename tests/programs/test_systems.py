"""The applications in `examples/` stay correct while their workers and cluster nodes are killed.

Bots use all applications concurrently, and each then checks the results of its own operations.
"""

import itertools
import re
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from tests.conformance.clients import clients_skip_reason
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason
from tests.programs.systems.workers import WORKERS, Workers
from tests.programs.test_programs import RUN_S

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
APPLICATIONS = sorted(path.parent.name for path in EXAMPLES.glob("*/__main__.py"))
SYSTEMS = [name for name in APPLICATIONS if name not in ("cart", "crawler", "isolation")]
"""The applications with two workers. `test_cart.py` kills and partitions the cart's three, `test_crawler.py` tests
the crawler, and `tests/conformance/postgres/test_isolation_example.py` tests the isolation example.
"""
LINES_MAX = 500
VICTIMS = ("kv-1", "broker-1", "cache-1", "objects-1", "registry-1", "kv-2", "broker-2", "cache-2", "lock-1", "kv-3")

pytestmark = pytest.mark.timeout(RUN_S + 240)


@pytest.fixture(scope="module")
def played(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, "Future[Any]"]]:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("systems")
    cluster = OrreryCluster(folder / "cluster", services="kv,lock,registry,broker,objects,cache,gateway")
    environment = dict(re.findall(r"^export (\w+)=(.*)$", cluster.command("env"), re.MULTILINE))
    environment["NOTES_DIR"] = str(folder / "notes")
    bots = {name: import_module(f"tests.programs.systems.{name}") for name in SYSTEMS}
    workers = {name: Workers(name, environment | getattr(bots[name], "ENVIRONMENT", {}), folder) for name in SYSTEMS}
    is_over = threading.Event()
    with ThreadPoolExecutor(len(SYSTEMS)) as pool:
        try:
            for each in workers.values():
                each.others = workers
            playing = {name: pool.submit(bots[name].play, workers[name], is_over) for name in SYSTEMS}
            end_s = time.monotonic() + RUN_S
            for number, victim in enumerate(itertools.cycle(VICTIMS)):
                for each in workers.values():
                    each.kill(number % WORKERS)
                cluster.kill_processes(victim)
                time.sleep(2)
                cluster.command("start", victim)
                if time.monotonic() > end_s:
                    break
            is_over.set()
            for future in playing.values():
                future.exception()
            yield playing
        finally:
            is_over.set()
            for each in workers.values():
                each.close()
            cluster.close()


@pytest.mark.parametrize("name", SYSTEMS)
def test_application_stays_correct_under_node_kills(name: str, played: dict[str, "Future[Any]"]) -> None:
    print(played[name].result())


@pytest.mark.parametrize("name", APPLICATIONS)
def test_application_is_within_line_limit(name: str) -> None:
    sources = "\n".join(path.read_text() for path in (EXAMPLES / name).glob("*.py") if path.name != "demo.py")
    assert (
        len([line for line in sources.splitlines() if line.strip() and not line.strip().startswith("#")]) <= LINES_MAX
    )
