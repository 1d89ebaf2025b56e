"""Runs third-party Redis test suites against a cache cluster:

    python -m tests.conformance.cache.suites redis-py DIR
    python -m tests.conformance.cache.suites valkey DIR [unit/type/list ...]
    python -m tests.conformance.cache.suites tair DIR

DIR is a checkout of redis/redis-py, installed with its `dev_requirements.txt` in `DIR/.venv`; of valkey-io/valkey,
whose tests need Tcl; or of tair-opensource/resp-compatibility, with redis 5 and pyyaml in `DIR/.venv`. Tair's cases
also run in cluster mode. Every failing test must be listed, with a reason, in `known_failures.toml`.
"""

import re
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Sequence
from pathlib import Path

from tests.conformance.clusters import OrreryCluster
from tests.unit.free_ports import free_block

KNOWN_FAILURES = tomllib.loads(Path(__file__).with_name("known_failures.toml").read_text())
EXCLUDED_TAGS = "-needs:debug -needs:repl -needs:config-maxmemory"
"""Excludes the Valkey tests that depend on Valkey's own server internals."""
_OUTCOME = re.compile(r"^\[(ok|err|exception)\]: (.*?)(?: \(\d+ ms\)| in tests/\S+)?$", re.MULTILINE)
_COLOUR = re.compile(r"\x1b\[[0-9;]*m")


def _output(command: Sequence[str | Path], source: Path) -> str:
    done = subprocess.run(command, cwd=source, capture_output=True, text=True, check=False)
    return _COLOUR.sub("", done.stdout + done.stderr)


def run_redis_py(source: Path, port: int) -> tuple[list[str], list[str]]:
    """Returns the names of the passed and the failed tests."""
    options = ["-q", "-rpfE", "--redis-url", f"redis://127.0.0.1:{port}/0", "--protocol", "2"]
    output = _output([source / ".venv/bin/python", "-m", "pytest", *options, "tests/test_commands.py"], source)
    found = re.findall(r"^(PASSED|FAILED|ERROR) \S+::(\w+)", output, re.MULTILINE)
    return [name for word, name in found if word == "PASSED"], [name for word, name in found if word != "PASSED"]


def run_valkey(source: Path, port: int, units: Sequence[str]) -> tuple[list[str], list[str]]:
    """Returns the names of the passed and the failed tests. Tests known to abort their unit are skipped."""
    skipped = [name for names in KNOWN_FAILURES["valkey"]["ends_its_unit"].values() for name in names]
    passed = list[str]()
    failed = list[str]()
    for unit in units or [f"unit/{path.relative_to(source / 'tests/unit').with_suffix('')}" for path in _units(source)]:
        options = ["--host", "127.0.0.1", "--port", str(port), "--baseport", str(free_block()), "--portcount", "40"]
        options += ["--ignore-encoding", "--ignore-digest", "--tags", EXCLUDED_TAGS, "--clients", "1"]
        options += [word for name in skipped for word in ("--skiptest", name)]
        for outcome, name in _OUTCOME.findall(_output(["./runtest", *options, "--single", unit], source)):
            (passed if outcome == "ok" else failed).append(name)
    return passed, failed


def run_tair(source: Path, port: int, cluster_port: int) -> tuple[list[str], list[str]]:
    """Returns the names of the passed and the failed cases."""
    output = ""
    for options in (["--port", str(port)], ["--port", str(cluster_port), "--cluster"]):
        words = ["resp_compatibility.py", "--testfile", "cts.json", "--show-failed", "--host", "127.0.0.1", *options]
        output += _output([source / ".venv/bin/python", *words], source)
    # A case cannot start if the runner reuses a connection that the previous case closed with QUIT.
    print(*re.findall(r"^FailedTest.*|^test: .* run test error .*", output, re.MULTILINE), sep="\n")
    found = re.findall(r"^test: (.*) (passed|failed)$", output, re.MULTILINE)
    return [name for name, word in found if word == "passed"], [name for name, word in found if word == "failed"]


def _units(source: Path) -> list[Path]:
    return sorted([*source.glob("tests/unit/*.tcl"), *source.glob("tests/unit/type/*.tcl")])


def main(suite: str, directory: str, *units: str) -> int:
    source = Path(directory).resolve()
    with tempfile.TemporaryDirectory() as folder:
        cluster = OrreryCluster(Path(folder), services="cache")
        try:
            owner = next(row["endpoints"] for row in cluster.status() if row["role"] == "leader")
            port, cluster_port = (int(owner[protocol].rpartition(":")[2]) for protocol in ("redis", "cluster"))
            if suite == "tair":
                passed, failed = run_tair(source, port, cluster_port)
            else:
                passed, failed = run_valkey(source, port, units) if suite == "valkey" else run_redis_py(source, port)
        finally:
            cluster.close()
    known = {name for names in KNOWN_FAILURES[suite]["fails"].values() for name in names}
    new = sorted({*failed} - known)
    print(f"{len(passed)} pass, {len(failed)} fail; {len(new)} of these are not listed:", *new, sep="\n  ")
    return bool(new) or not passed


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
