"""`orrery explore` recognizes the test runners of Node and Go, and runs clusters with fixed ports in parallel."""

import json
import os
import shutil
import socket
import subprocess
import sys

import pytest

from orrery.explore.runners.launch import prepare_survey
from tests.conformance.clients import BUILD_DIR, build_or_skip
from tests.conformance.explore.test_explore import HERE, LOST, PYTEST, findings_of
from tests.conformance.explore.test_explore import project as project
from tests.unit.free_ports import free_port

needs_node = pytest.mark.skipif(not shutil.which("npm"), reason="npm not found")


def install_runners():
    """Returns the `node_modules` with Jest, Mocha and Vitest."""
    folder = BUILD_DIR / "explore-runners"
    folder.mkdir(parents=True, exist_ok=True)
    lock = HERE / "runners" / "package-lock.json"
    installed_lock = folder / "installed.json"
    if not installed_lock.exists() or installed_lock.read_bytes() != lock.read_bytes():
        shutil.copytree(HERE / "runners", folder, dirs_exist_ok=True)
        build_or_skip("npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts", "--prefer-offline", folder=folder)
        shutil.copy(lock, installed_lock)
    return folder / "node_modules"


def assert_explored_per_test(project, *command):
    project.copy("runners")
    code, output, errors = project.run("explore", *LOST, "--jobs=1", "--", *command)
    findings = findings_of(output)
    assert (code, list(findings)) == (1, ["visits > counts (once) + $HOME #2"]), errors
    (finding,) = findings.values()
    assert finding["rule"] == "redis:INCR:visits#1 drop-response"
    assert json.loads(output)["runs"] == 2  # The hooks get no faults.
    for text in ("2 !== 1", "suite.cjs:17", "1 surfaced", "visits > needs only its hooks"):
        assert text in errors
    code, output, errors = project.replay(finding)
    assert code == 1, output + errors
    assert (output.count("ran the second"), output.count("ran the "), "ran another" in output) == (1, 1, False), output
    assert "1 request got the fault" in errors


def survey_without_cluster(folder, *command, **variables):
    """Returns the output and the report of a command's first run."""
    environment = {**os.environ, "ORRERY_DATA_DIR": str(folder), **variables}
    launch = prepare_survey(command, environment)
    environment.update(launch.variables)
    done = subprocess.run(launch.command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr, launch.read_report()


@needs_node
def test_a_script_that_sets_node_options_keeps_the_other_preloads(tmp_path):
    script = "NODE_OPTIONS=--title=custom node --test a.cjs"
    (tmp_path / "package.json").write_text(json.dumps({"scripts": {"test": script}}))
    (tmp_path / "hook.cjs").write_text("globalThis.hasHook = true;")
    (tmp_path / "a.cjs").write_text("""
        const assert = require("node:assert");
        require("node:test")("has both", () => assert.deepEqual([hasHook, process.title], [true, "custom"]));
    """)
    command = ("npm", "--no-update-notifier", "test")
    output, report = survey_without_cluster(tmp_path, *command, NODE_OPTIONS="--require ./hook.cjs")
    assert [test.has_passed for test in report.tests.values()] == [True], output


@needs_node
def test_a_thrown_object_without_a_prototype_is_an_error(tmp_path):
    (tmp_path / "a.cjs").write_text("""
        require("node:test")("throws", () => { throw { __proto__: null, message: "no row" }; });
    """)
    output, report = survey_without_cluster(tmp_path, "node", "--test", "a.cjs")
    assert [test.failure.message for test in report.tests.values()] == ["Error: no row"], output


@needs_node
def test_node_is_explored_per_test(project):
    assert_explored_per_test(project, "npm", "test")


@pytest.mark.rotating
@needs_node
@pytest.mark.parametrize("script", ["jest", "mocha", "vitest"])
def test_an_installed_runner_is_explored_per_test_despite_its_options(project, script):
    (project.path / "node_modules").symlink_to(install_runners())
    assert_explored_per_test(project, "npm", "run", script)


@pytest.mark.rotating
@needs_node
def test_a_runners_timeout_does_not_fail_a_delayed_test_and_a_lost_rejection_has_surfaced(project):
    project.copy("runners")
    (project.path / "slow.cjs").write_text("""
        const { call, count } = require("./counter.cjs");
        const test = require("node:test");
        test("is limited", { timeout: 5000 }, () => count("limited"));
        test("loses an error", (context, done) => void call("DEL lost").then(() => done()));
    """)
    options = ("--json", "--faults=delay-response,drop-request", "--jobs=2")
    code, output, errors = project.run("explore", *options, "--", "node", "--test", "slow.cjs")
    assert (code, json.loads(output)["runs"]) == (0, 4), errors
    assert ("2 tolerated" in errors, "2 surfaced" in errors) == (True, True), errors


@pytest.mark.rotating
@needs_node
def test_an_assertion_that_keeps_a_mocha_test_from_calling_done_is_its_failure(project):
    project.copy("runners")
    (project.path / "node_modules").symlink_to(install_runners())
    (project.path / "done.cjs").write_text("""
        const { countWithRetry } = require("./counter.cjs");
        it("counts", (done) => {
          countWithRetry("a").then((count) => require("node:assert").strictEqual(count, 1)).then(() => done());
        });
    """)
    code, output, errors = project.run("explore", *LOST, "--jobs=1", "--", "node_modules/.bin/mocha", "done.cjs")
    assert (code, findings_of(output)["counts"]["outcome"]) == (1, "wrong-result"), errors
    assert "2 !== 1    done.cjs:4" in errors


@needs_node
def test_a_node_test_gets_no_faults_in_its_seeding_and_a_caught_error_is_a_suspicion(project):
    project.copy("runners")
    (project.path / "node_modules" / "client").mkdir(parents=True)
    (project.path / "node_modules" / "client" / "index.js").write_text("""
        const { hostname, port } = new URL(process.env.REDIS_URL);
        exports.send = async (command) => {
          await new Promise(setImmediate);
          const socket = require("node:net").connect(port, hostname);
          socket.write(`${command}\\r\\n`);
          for await (const reply of socket) return reply;
        };
    """)
    (project.path / "seeds.cjs").write_text("""
        const { count } = require("./counter.cjs");
        require("node:test")("seeds", async () => {
          await require("client").send("INCRBY visits 5");
          require("node:assert").equal(await count("visits").catch(() => 0), 6);
        });
    """)
    code, output, errors = project.run("explore", *LOST, "--jobs=1", "--", "node", "--test", "seeds.cjs")
    assert (code, json.loads(output)["runs"]) == (0, 1), errors
    assert ("redis:INCR:visits#1" in errors, "may have reached the test" in errors) == (True, True), errors


@needs_node
def test_a_command_that_fails_outside_its_tests_is_not_clean(project):
    project.copy("node")
    command = ("sh", "-c", "node --test --test-name-pattern=like && exit 3")
    code, output, errors = project.run("explore", "--faults=drop-response", "--jobs=1", "--", *command)
    assert (code, "1 surfaced" in output, "No findings" in output) == (2, True, False), output + errors
    assert "exited with code 3, although none of its tests failed" in output


@pytest.mark.skipif(not shutil.which("go"), reason="go not found")
def test_go_is_explored_per_test(project):
    project.copy("go")
    code, output, errors = project.run("explore", *LOST, "--jobs=1", "--", "go", "test", "-vet", "off", "-v", "./...")
    findings = findings_of(output)
    assert (code, list(findings)) == (1, ["TestRetry"]), errors
    assert ("got 2 visits, want 1" in errors, "1 surfaced" in errors) == (True, True), errors
    code, output, _ = project.replay(findings["TestRetry"])
    assert (code, "got 2 visits, want 1" in output, "TestNoRetry" in output) == (1, True, False)


@pytest.mark.skipif(not shutil.which("go"), reason="go not found")
def test_a_go_test_gets_no_faults_in_its_seeding(project):
    project.copy("go")
    (project.path / "application.go").write_text("""
        package counter
        func handle(step func(string) (string, error)) { step("handled") }
    """)
    (project.path / "seed_test.go").write_text("""
        package counter
        import "testing"
        func TestSeed(t *testing.T) { increment("seeded"); handle(increment) }
    """)
    code, output, errors = project.run("explore", *LOST, "--jobs=1", "--", "go", "test", "-run=Seed")
    assert (code, json.loads(output)["runs"]) == (0, 1), errors


def can_create_networks():
    if sys.platform != "linux" or not shutil.which("unshare"):
        return False
    options = ["--net"] if os.geteuid() == 0 else ["--map-root-user", "--net"]
    return subprocess.run(["unshare", *options, "true"], capture_output=True, check=False).returncode == 0


@pytest.mark.skipif(not can_create_networks(), reason="network namespaces are not available")
def test_jobs_share_a_fixed_port_and_a_test_that_needs_another_server_runs_on_the_first(project):
    port = free_port()
    with socket.create_server(("127.0.0.1", 0)) as other_server:
        project.write_tests(f"""
import pathlib, socket
def note_network():
    pathlib.Path("networks", os.readlink("/proc/self/ns/net")).touch()
def test_cluster_only():
    socket.create_connection(("127.0.0.1", {port})).close()
    assert count_with_retry("a") == 1
    note_network()
def test_other_server():
    socket.create_connection({other_server.getsockname()}).close()
    assert count_with_retry("b") == 1
def test_holds_the_first_job():
    note_network()
    while len(os.listdir("networks")) < 2:
        time.sleep(0.02)
""")
        (project.path / "networks").mkdir()
        code, output, errors = project.run("explore", *LOST, "--jobs=2", f"--ports=redis={port}", "--", *PYTEST)
    assert (code, set(findings_of(output))) == (1, {"test_cluster_only", "test_other_server"}), errors
    assert (json.loads(output)["unexplored"], len(list((project.path / "networks").iterdir()))) == (0, 2)
