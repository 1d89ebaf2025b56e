"""Checks the makefiles in a checkout whose path contains a space. It installs no packages."""

import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from dataclasses import replace
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from cluster.deployment.catalog import SERVICES, require_installed
from runtime.real import extras
from tests.documented_commands import MAKEFILES

ROOT = Path(__file__).parents[2]


class Checkout:
    """A fresh checkout without a virtual environment."""

    def __init__(self, path: Path) -> None:
        self.path = path
        path.mkdir(parents=True)
        for entry in ROOT.iterdir():
            if entry.name not in ("build", "Makefile", "tools") and not entry.name.startswith("."):
                (path / entry.name).symlink_to(entry)
        shutil.copytree(ROOT / "tools", path / "tools")
        # Make runs a line that contains $(MAKE) even in a dry run.
        for makefile in [ROOT / "Makefile", *ROOT.glob("tools/make/*.mk")]:
            (path / makefile.relative_to(ROOT)).write_text(makefile.read_text().replace("$(MAKE)", "make"))

    def make(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [shutil.which("make"), *arguments]
        return subprocess.run(command, cwd=self.path, env={"PATH": "/usr/bin:/bin"}, capture_output=True, text=True)

    def commands(self, *arguments: str) -> str:
        """Returns the commands that make would run."""
        result = self.make("--dry-run", *arguments)
        assert (result.returncode, result.stderr) == (0, "")
        return result.stdout

    def installed_locks(self, *arguments: str) -> list[str]:
        """Returns the names of the lock files that make would install into .venv."""
        return re.findall(r"^tools/install \.venv requirements/(\S+)\.lock", self.commands(*arguments), re.MULTILINE)

    def record_installed(self, *stamps: str) -> None:
        """Creates the files that an earlier installation leaves."""
        for name in ("bin/python", *(f".stamps/{stamp}" for stamp in stamps)):
            path = self.path / ".venv" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch()


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    return Checkout(tmp_path / "my projects" / "orrery")


def documented_targets() -> list[str]:
    makefiles = "".join(path.read_text() for path in MAKEFILES)
    return re.findall(r"^([a-z0-9-]+):.*## ", makefiles, re.MULTILINE)


def test_recipes_delete_only_generated_files_and_do_not_expand_the_path(checkout, tmp_path):
    printed = checkout.commands("NAME=events", *documented_targets(), "build/examples/events/.stamp")

    assert str(tmp_path) not in printed
    deleted = {path for line in re.findall(r"rm -rf ([^;&\n]+)", printed) for path in shlex.split(line)}
    assert {"build/analytics/spark", "build/clients"} <= deleted
    generated = re.compile(r"build(/[\w-]+)*|cluster/pb|\.venv|\.hypothesis|\.\w+_cache")
    assert [path for path in deleted if not generated.fullmatch(path)] == []


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("up SERVICES=kv,search", "orrery up --detach --services kv,search"),
        ("setup PYTHON=python3.13", "python3.13 -m venv .venv"),
        ("test WORKERS=1", "--numprocesses 0"),
        ("sim SEEDS=5..6", "SEEDS=5..6 "),
        ("cache-programs CACHE_PROGRAMS=rq DURATION_S=7", "CACHE_PROGRAMS=rq PROGRAMS_S=7 "),
        ("compose-test BASE=a IMAGE=b", "ORRERY_IMAGE=b ORRERY_BASE=a "),
        ("bench ONLY=kv", "bench.figures kv"),
        ("bench-storage KEYS=5", "bench.storage --keys 5"),
        ("bench-documents ITEMS=5", "bench.documents --items 5"),
        ("tables-operations", "tests/chaos/tables_operations_suite.py"),
        ("kafka-peer", '--file bench/broker/pom.xml dependency:copy-dependencies -DoutputDirectory="$PWD/build/kafka/'),
        ("jaeger-peer", '--prefix "$PWD/build/jaeger" --channel conda-forge jaeger-all-in-one='),
        ("peers", "tools/install build/peers requirements/peers.lock"),
        ("sqs-tests", "python3.13 -m venv build/localstack"),
    ],
)
def test_variables_and_shared_rules_give_the_command(checkout, arguments, expected):
    assert expected in checkout.commands(*arguments.split())


def test_the_help_targets_show_each_target_once(checkout):
    main_targets = re.findall(r"^  (\S+)", checkout.make("help").stdout, re.MULTILINE)
    assert len(main_targets) <= 25
    printed = checkout.make(*(name for name in main_targets if re.fullmatch("help.*|bench-list", name))).stdout
    assert sorted(re.findall(r"^  (\S+)", printed, re.MULTILINE)) == sorted(documented_targets())
    assert printed.split()[:2] == ["Running", "up"]


def test_every_benchmark_target_runs_an_existing_module(checkout):
    printed = checkout.make("bench-list").stdout.partition("Individual benchmarks")[2]
    targets = re.findall(r"^  (bench-\S+)", printed, re.MULTILINE)
    modules = set(re.findall(r"-m (bench\.[\w.]+)", checkout.commands(*targets)))
    assert len(modules) >= len(targets) > 20
    for path in (ROOT / module.replace(".", "/") for module in modules):
        assert path.with_suffix(".py").exists() or (path / "__main__.py").exists()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("bench-foo", 'unknown benchmark "foo"'),
        ("test SERVICE=foo", f'unknown service "foo"; SERVICE is one of: {" ".join(sorted(SERVICES))}'),
        ("test-all SERVICE=foo", 'unknown service "foo"'),
    ],
)
def test_an_unknown_name_is_rejected_before_the_setup(checkout, arguments, message):
    result = checkout.make("--dry-run", *arguments.split())
    assert (result.returncode, result.stdout) == (2, "")
    assert message in result.stderr


@pytest.mark.parametrize(
    ("arguments", "selection"),
    [
        ("test", ["-m", "not slow"]),
        ("test-slow", ["-m", "slow"]),
        ("test-all", []),
        ("test SERVICE=cache", ["-m", "not slow", "tests/unit/services/cache"]),
        ("test-all SERVICE=cache", ["tests/unit/services/cache"]),
    ],
)
def test_the_test_targets_select_their_tests(checkout, arguments, selection):
    options = checkout.commands(*arguments.split()).rpartition("worksteal")[2]
    assert shlex.split(re.sub(r"--durations\S* \d+", "", options)) == selection


def test_ci_runs_both_tiers_and_the_suites_that_help_names(checkout):
    group = checkout.make("help").stdout.partition("Suites in CI\n")[2].partition("\n\n")[0]
    suites = [line.split()[0] for line in group.splitlines()]
    in_ci = re.findall(r'" run_suite (\S+)', (ROOT / ".ci/run").read_text())
    assert sorted(in_ci) == sorted(["test", "test-slow", *suites])


@pytest.mark.parametrize(
    ("arguments", "locks"),
    [
        (["up"], ["base"]),
        (["down"], ["base"]),
        (["up", "clients"], ["base"]),
        (["example", "NAME=chat"], ["base"]),
        (["example", "NAME=chat", "UP=--services=kv,search"], ["base", "extras/search"]),
        (["up", "SERVICES=kv,documents"], ["base"]),
        (["up", "SERVICES=broker,tables"], ["base", "extras/tables"]),
        (["up", "SERVICES=all"], ["base", "extras/search", "extras/tables", "extras/telemetry"]),
        (["up", "SERVICES=postgres"], ["base", "extras/postgres"]),
        (["test"], ["base", "dev"]),
    ],
)
def test_a_target_installs_only_what_it_needs(checkout, arguments, locks):
    assert sorted(checkout.installed_locks(*arguments)) == locks


def test_up_installs_nothing_after_setup(checkout):
    checkout.record_installed("base", "dependencies", "proto")
    assert checkout.commands("up", "SERVICES=all") == ".venv/bin/orrery up --detach --services all\n"


@pytest.mark.parametrize(("stamp", "lock"), [("extra-search", "extras/search"), ("dependencies", "dev")])
def test_up_updates_the_packages_that_are_already_installed(checkout, stamp, lock):
    checkout.record_installed("base", stamp, "proto")
    assert checkout.installed_locks("up") == []
    assert checkout.installed_locks("up", f"--what-if=requirements/{lock}.lock") == [lock]


def test_the_error_for_a_missing_extra_names_the_target_that_installs_it(checkout):
    with pytest.raises(ValueError, match="run `make ") as error:
        require_installed(replace(SERVICES["search"], extra_modules=("absent_module",)))
    checkout.record_installed("base", "proto")
    assert checkout.installed_locks(*str(error.value).split("`")[1].split()[1:]) == ["extras/search"]


@pytest.mark.parametrize("is_checkouts_environment", [True, False])
def test_a_missing_extra_is_installed_only_into_the_checkouts_environment(
    checkout, is_checkouts_environment, monkeypatch, capfd
):
    checkout.record_installed("base", "proto")
    packages = checkout.path / ".venv/lib"
    packages.mkdir()
    installer = checkout.path / "tools/install"
    installer.write_text('#!/bin/sh\necho "$2" > "$1/lib/late_module.py"\n')
    installer.chmod(0o755)
    monkeypatch.syspath_prepend(packages)
    monkeypatch.setattr(extras, "CHECKOUT", checkout.path)
    spec = replace(SERVICES["search"], extra_modules=("late_module",))
    if is_checkouts_environment:
        monkeypatch.setattr(sys, "prefix", str(checkout.path / ".venv"))
        require_installed(spec)
        assert (packages / "late_module.py").read_text() == "requirements/extras/search.lock\n"
        assert "installing the packages of search" in capfd.readouterr().err
    else:
        with pytest.raises(ValueError, match="pip install"):
            require_installed(spec)
        assert not list(packages.iterdir())


def read_pins(name: str) -> set[str]:
    return set(re.findall(r"^[\w.-]+==\S+", (ROOT / "requirements" / f"{name}.lock").read_text(), re.MULTILINE))


def test_the_locks_of_up_have_every_dependency_in_the_versions_of_dev_lock():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = {f"extras/{name}": each for name, each in project["optional-dependencies"].items() if name != "all"}
    for name, requirements in {"base": project["dependencies"], **extras}.items():
        pins = read_pins("base") | read_pins(name)
        assert pins <= read_pins("dev"), "run `make lock`"
        assert {Requirement(each).name for each in requirements} <= {pin.partition("==")[0] for pin in pins}


def test_the_isolation_example_runs_once_on_a_cluster_with_postgres(checkout):
    printed = checkout.commands("example", "NAME=isolation")
    assert "orrery up --detach --services postgres" in printed
    assert re.findall(r"for program in ([^;]*);", printed)[0].split() == ["isolation"]
    assert "extras/postgres" in checkout.installed_locks("example", "NAME=isolation")
