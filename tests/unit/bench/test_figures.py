"""`make bench` records a result only if it is valid. Each test runs small benchmarks in a temporary Git repository."""

import dataclasses
import subprocess
from pathlib import Path

import pytest

from bench import background_load, figures, page
from bench.catalog import Benchmark
from bench.figures import main
from bench.page import load_results
from bench.prerequisites import Prerequisite
from bench.procfs import all_processes
from bench.report import Headline

pytestmark = pytest.mark.skipif(not Path("/proc/self/stat").exists(), reason="the benchmarks require Linux")

ROOT = Path(__file__).resolve().parents[3]
MODULE = """\
import pathlib, signal, subprocess, sys
from bench.report import Headline, print_table, record_headline

mode = sys.argv[1]
if mode == "crash":
    daemon = subprocess.Popen(["sleep", "600"], start_new_session=True)
    pathlib.Path(sys.argv[2]).write_text(str(daemon.pid))
    sys.exit("the server did not start")
if mode == "hang":
    signal.pause()
if mode == "edit":
    pathlib.Path("new.py").touch()
print_table(("system", "reads/s"), [("orrery", 3000)])
record_headline(Headline("reads", 3000, "peer", 0 if mode == "zero" else 1500))
"""


def benchmark(arguments: str = "pass", **changes: object) -> Benchmark:
    return dataclasses.replace(Benchmark("Reads", "reads", "One client reads.", arguments, arguments), **changes)


@pytest.fixture(autouse=True)
def repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Changes to a clean repository, and tolerates any background load because other tests run concurrently."""
    for directory in ("bench", "docs"):
        (tmp_path / "repository" / directory).mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "repository")
    Path("reads.py").write_text(MODULE)
    Path(".gitignore").write_text("__pycache__/\n")
    page.README.write_text(f"before\n{page.README_BEGIN}\n{page.README_END}\nafter\n")
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    for command in ("init --quiet", "add .", "commit --quiet --message initial"):
        subprocess.run([*git, *command.split()], check=True)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setattr(figures, "wait_until_idle", lambda: None)
    monkeypatch.setattr(background_load, "SHARE_MAX", float("inf"))
    monkeypatch.setattr(background_load, "BURST_SHARE_MAX", float("inf"))


def test_valid_results_are_recorded_and_the_page_can_be_regenerated(capsys: pytest.CaptureFixture[str]) -> None:
    benchmarks = {"first": benchmark(readme_rows=1), "second": benchmark()}
    assert main([], benchmarks) == 0
    assert "second: recorded after " in capsys.readouterr().out
    assert load_results()["first"].headlines == (Headline("reads", 3000, "peer", 1500),)
    text = page.PAGE.read_text()
    assert "| [reads](#reads) | 3,000/s | peer: 1,500/s | 2.00x |" in text
    assert "| system | reads/s |\n|---|--:|\n| orrery | 3,000 |" in text
    assert page.README.read_text().count("| reads | 3,000/s | peer: 1,500/s | 2.00x |") == 1
    page.PAGE.unlink()
    assert main(["--page"], benchmarks) == 0
    assert page.PAGE.read_text() == text


@pytest.mark.parametrize("file", ["reads.py", "untracked.py"])
def test_a_dirty_tree_is_rejected(file: str, capsys: pytest.CaptureFixture[str]) -> None:
    Path(file).write_text(MODULE + "# changed\n")
    assert main([], {"reads": benchmark()}) == 1
    output = capsys.readouterr().out
    assert "uncommitted changes" in output
    assert file in output
    assert not load_results()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("invalid", "message"),
    [
        (benchmark("edit"), "uncommitted changes"),
        (benchmark("zero"), "not positive"),
        (benchmark("hang", timeout_s=0.1), "timed out"),
        (benchmark(prerequisites=(Prerequisite("Peer", "build/peer", "make peer"),)), "run `make peer`"),
    ],
    ids=["changed tree", "zero rate", "timeout", "missing peer"],
)
def test_an_invalid_run_is_rejected(invalid: Benchmark, message: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main([], {"reads": invalid}) == 1
    assert message in capsys.readouterr().out
    assert not load_results()


def test_a_busy_machine_is_rejected(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(background_load, "SHARE_MAX", 0.05)
    monkeypatch.setattr(figures, "wait_until_idle", lambda: background_load.wait_until_idle(lambda: 0.5))
    assert main([], {"reads": benchmark()}) == 1
    assert "the machine is busy: CPU use is 50%" in capsys.readouterr().out
    assert not load_results()


def test_background_load_during_a_run_is_rejected(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(background_load, "SHARE_MAX", -1.0)
    assert main([], {"reads": benchmark()}) == 1
    assert "other processes used" in capsys.readouterr().out
    assert not load_results()


@pytest.mark.slow
def test_a_failure_keeps_the_previous_result_and_does_not_affect_other_benchmarks(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([], {"first": benchmark()}) == 0
    previous = load_results()["first"]
    pid_file = tmp_path / "pid"
    assert main([], {"first": benchmark(f"crash {pid_file}"), "second": benchmark()}) == 1
    output = capsys.readouterr().out
    assert "the server did not start" in output
    assert 'make bench ONLY="first"' in output
    assert load_results()["first"] == previous
    assert "second" in load_results()
    assert int(pid_file.read_text()) not in all_processes()


def test_a_smoke_run_records_nothing() -> None:
    assert main(["--smoke"], {"reads": benchmark()}) == 0
    assert not page.DATA.exists()


def test_peer_targets_cover_the_selected_benchmarks_without_system_packages(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--peer-targets", "search", "tables", "kv"]) == 0
    assert capsys.readouterr().out == "iceberg-peer opensearch-peer\n"
