"""Explores examples/shop with `--races`. `make shop-test` installs its packages and runs this file."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import textwrap
import time
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
RUNS = int(os.environ.get("SHOP_RUNS", "1"))
PATH = os.pathsep.join([str(ROOT / "build/examples/shop/bin"), str(Path(sys.executable).parent), os.environ["PATH"]])
BUGS = {
    ("test_credit", "wrong-result", "drop-response"),
    ("test_payment", "hang", "drop-response"),
    ("test_shipping", "wrong-result", "drop-request"),
    ("test_returns", "wrong-result", "duplicate"),
    ("test_waiting_list", "wrong-result", "delay-response"),
    ("test_import", "wrong-result", "partial"),
    ("test_order_page", "wrong-result", "stale"),
    ("test_cancellation", "wrong-result", "drop-request"),
    ("test_invoice", "wrong-state", "crash"),
    ("test_reservation", "wrong-state", "race"),
}
HANG_S = 30


@pytest.fixture
def shop(tmp_path):
    return shutil.copytree(ROOT / "examples/shop", tmp_path / "shop")


def start(shop, command, **variables):
    environment = {**os.environ, "PATH": PATH, **variables}
    return subprocess.Popen(
        ["sh", "-c", f"exec {command}"], cwd=shop, env=environment, stdout=subprocess.PIPE, text=True
    )


def explore(shop, arguments="", **variables):
    started_s = time.monotonic()
    process = start(shop, f"orrery explore --races --json -- pytest {arguments}", **variables)
    result = json.loads(process.communicate()[0])
    print(f"{result['runs']} reruns and {len(result['findings'])} findings in {time.monotonic() - started_s:.0f} s")
    code_without_findings = 0 if result["complete"] else 3
    assert process.returncode == (1 if result["findings"] else code_without_findings)
    assert result["runs"]
    assert not result["unexplored"]
    assert not result["failing_tests"]
    return result["findings"]


def identify(finding):
    """Returns the finding's test, its outcome, and its fault or interruption."""
    test = finding["test"].split("::")[1]
    if finding["interruption"]:
        return test, finding["outcome"], finding["interruption"]["cause"]
    fault = finding["rule"].split()[-1].split("=")[0]
    return test, finding["outcome"], fault


def check_replay(shop, finding):
    process = start(shop, finding["replay"])
    if finding["outcome"] == "hang":
        with pytest.raises(subprocess.TimeoutExpired):
            process.communicate(timeout=HANG_S)
        process.send_signal(signal.SIGINT)
        process.communicate()
        return
    expected_text = "data is left wrong" if finding["interruption"] else "AssertionError"
    assert expected_text in process.communicate()[0], finding
    assert process.returncode == 1


@pytest.mark.parametrize("run", range(RUNS))
def test_all_ten_bugs_are_found(shop, run):
    findings = explore(shop)
    assert set(map(identify, findings)) >= BUGS
    if not run:
        for finding in findings:
            check_replay(shop, finding)


def test_the_fixed_shop_has_no_finding(shop):
    assert explore(shop, SHOP_FIXED="1") == []


def test_the_edits_of_the_tutorial_remove_their_findings(shop):
    source = (shop / "shop.py").read_text()
    edits = re.findall(r"body of\s`(\w+)`:\n\n```python\n(.*?)```", (shop / "README.md").read_text(), re.DOTALL)
    assert [name for name, _ in edits] == ["add_credit", "ship"]
    for name, body in edits:
        old = re.search(rf"    def {name}\(.*\n((?:        .*\n)+)", source)[1]
        source = source.replace(old, textwrap.indent(body, " " * 8))
    (shop / "shop.py").write_text(source)
    assert explore(shop, "-k 'credit or shipping'") == []
