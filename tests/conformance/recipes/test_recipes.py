"""Runs the files and the commands of docs/recipes.md with small applications."""

import json
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from services.postgres.server.installation import find_installation
from tests.conformance.clients import BUILD_DIR, ROOT, build_or_skip
from tests.conformance.clusters import CLUSTER_ORRERY
from tests.conformance.explore.test_runners import install_runners

HERE = Path(__file__).parent
PAGE = (ROOT / "docs" / "recipes.md").read_text()
FILES = dict(re.findall(r"^```\w+\n(?://|#) (\S+)\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL))
"""The text of each code block, by the file name in its first line."""
WORKFLOW = ".github/workflows/test.yml"
GO_IMPORTS = {
    "orrery_test.go": ("encoding/json", "io", "net/http", "os", "os/exec", "strings", "testing"),
    "signup_test.go": ("testing",),
}
JAVA_HEADER = """\
package shop;
import static org.junit.jupiter.api.Assertions.*;
import com.jayway.jsonpath.JsonPath;
import java.lang.ProcessBuilder.Redirect;
import java.net.URI;
import java.net.http.*;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import org.junit.jupiter.api.*;
import org.springframework.boot.test.context.SpringBootTest;
"""


def copy_application(name):
    """Returns a new copy of an application, with the services of the page's example."""
    folder = BUILD_DIR / "recipes" / name
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(HERE / name, folder)
    (folder / "orrery.toml").write_text('services = ["redis", "mail"]\n')
    return folder


def run_shell(folder, script):
    """Runs a shell script with `orrery` on its path."""
    path = f"{CLUSTER_ORRERY.parent}{os.pathsep}{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "NO_COLOR": "1"}
    return subprocess.run(
        ["sh", "-c", script],
        cwd=folder,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )


def assert_passes_twice(folder, command, options=""):
    """Runs a command of the page twice on one cluster, so the second run passes only if it restores."""
    assert f"\n    orrery run -- {command}\n" in PAGE
    steps = [
        f"{command} {options}",
        f"{command} {options}",
        "orrery fault list --json > faults.json",
        "orrery requests --json > requests.json",
    ]
    done = run_shell(folder, f"orrery run --dev -- sh -c {shlex.quote(' && '.join(steps))}")
    assert done.returncode == 0, done.stdout
    assert json.loads((folder / "faults.json").read_text())["rules"] == []
    requests = map(json.loads, (folder / "requests.json").read_text().splitlines())
    assert [request["operation"] for request in requests if request.get("fault")] == ["DATA", "DATA"]


def node_application(runner_module):
    modules = install_runners()
    folder = copy_application("node")
    (folder / "node_modules").symlink_to(modules)
    (folder / "orrery.js").write_text(FILES["orrery.js"])
    (folder / "signup.test.js").write_text(FILES["signup.test.js"].replace('"vitest"', f'"{runner_module}"'))
    return folder


def java_application():
    folder = copy_application("java")
    for name in ("Orrery.java", "SignUpTest.java", "IntegrationTest.java"):
        (folder / "src/test/java/shop" / name).write_text(JAVA_HEADER + FILES[name])
    build_or_skip("mvn", "-q", "-B", "test-compile", folder=folder)
    return folder


def test_each_file_has_under_20_lines_of_code():
    assert len(FILES) == PAGE.count("```") / 2
    for name, text in FILES.items():
        assert len(list(filter(None, text.splitlines()))) < 20, name


def test_vitest():
    folder = node_application("vitest")
    assert_passes_twice(folder, "npx vitest run --no-file-parallelism", "--testTimeout 60000 --hookTimeout 60000")


@pytest.mark.rotating
def test_jest(monkeypatch):
    monkeypatch.setenv("NODE_OPTIONS", "--experimental-vm-modules")
    folder = node_application("@jest/globals")
    assert_passes_twice(folder, "npx jest --runInBand", "--testTimeout 60000")


@pytest.mark.rotating
def test_go():
    folder = copy_application("go")
    for name, packages in GO_IMPORTS.items():
        imports = "".join(f'import "{package}"\n' for package in (*packages, "github.com/stretchr/testify/require"))
        (folder / name).write_text(f"package shop\n{imports}{FILES[name]}")
    build_or_skip("go", "test", "-c", folder=folder)
    assert_passes_twice(folder, "go test -p 1 ./...", "-count 1")


@pytest.mark.rotating("recipes in Java")
def test_junit():
    assert_passes_twice(java_application(), "mvn test", "-B -q -Dtest=SignUpTest")


@pytest.mark.rotating("recipes in Java")
def test_spring_boot():
    try:
        find_installation()
    except ValueError as error:
        pytest.skip(str(error))
    folder = java_application()
    (folder / "orrery.toml").write_text(FILES["orrery.toml"])
    done = run_shell(folder, "orrery run -- mvn test -B -Dtest=ShopTest")
    assert "Tests run: 3, Failures: 0, Errors: 0, Skipped: 0" in done.stdout, done.stdout


@pytest.mark.skipif(not shutil.which("actionlint"), reason="actionlint not found")
def test_actionlint_accepts_the_workflow():
    done = subprocess.run(["actionlint", "-"], input=FILES[WORKFLOW], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.rotating
@pytest.mark.skipif(not all(map(shutil.which, ("npm", "curl"))), reason="npm or curl not found")
def test_the_artifact_of_a_failed_job_starts_another_cluster(tmp_path):
    folder = copy_application("node")
    failing_test = "curl -sS $SMTP_URL --mail-from shop@example.test --mail-rcpt ann@example.test -T mail.eml && false"
    (folder / "mail.eml").write_text("Subject: Your code\n\n1234\n")
    (folder / "package.json").write_text(json.dumps({"scripts": {"test": failing_test}}))
    (step,) = re.findall(r"run: (orrery .*)", FILES[WORKFLOW])
    done = run_shell(folder, step)
    assert done.returncode == 1, done.stdout

    (tmp_path / "artifact" / ".orrery").mkdir(parents=True)
    for path in FILES[WORKFLOW].partition("path: |")[2].split():
        shutil.move(folder / path, tmp_path / "artifact" / path)
    summary, shell = re.findall(r"^    (orrery .* artifact/.*)", PAGE, re.MULTILINE)
    assert "DATA" in run_shell(tmp_path, summary).stdout
    assert "Your code" in run_shell(tmp_path, f"{shell} -c 'orrery mail show latest'").stdout
