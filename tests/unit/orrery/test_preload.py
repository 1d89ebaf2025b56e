"""The modules that are loaded before the nodes are forked. Every node of the cluster inherits all of them."""

import json
import subprocess
import sys

import pytest

from orrery.node.serve import read_config

_PROGRAM = """
import json, sys, types
import orrery.cli.up
from orrery.supervision.preload import preload_services
from cluster.deployment.catalog import SERVICES, default_services

loaded = {}
for cluster, names in (("none", ()), ("default", default_services()), ("all", SERVICES)):
    preload_services([types.SimpleNamespace(service=SERVICES[name]) for name in names])
    loaded[cluster] = list(sys.modules)
print(json.dumps(loaded))
"""

NEVER_NEEDED_WHILE_IDLE = {
    "botocore",
    "cryptography.x509",
    "duckdb",
    "joserfc",
    "lab",
    "pandas",
    "pyarrow",
    "pydantic",
    "pyiceberg",
    "runtime.sim",
    "services.search.engine.simulated",
}
NEEDED_BY_OPTIONAL_SERVICES = {"numpy", "promql_parser", "re2", "tantivy", "yaml"}


@pytest.fixture(scope="module")
def loaded(slow_fixture: None) -> dict[str, set[str]]:
    """The names of the loaded modules for no services, for the default services and for all services."""
    done = subprocess.run([sys.executable, "-c", _PROGRAM], stdout=subprocess.PIPE, check=True)
    return {cluster: set(modules) for cluster, modules in json.loads(done.stdout).items()}


def test_no_service_loads_large_libraries_that_an_idle_node_does_not_use(loaded: dict[str, set[str]]) -> None:
    assert not loaded["all"] & NEVER_NEEDED_WHILE_IDLE


def test_default_services_do_not_load_the_libraries_of_optional_services(loaded: dict[str, set[str]]) -> None:
    assert loaded["all"] >= NEEDED_BY_OPTIONAL_SERVICES
    assert not loaded["default"] & NEEDED_BY_OPTIONAL_SERVICES


def test_modules_that_nodes_import_on_first_use_are_preloaded(loaded: dict[str, set[str]]) -> None:
    assert {"cryptography.hazmat.primitives.ciphers.aead", "encodings.idna"} <= loaded["default"]
    assert "numpy.ma" in loaded["all"]


def test_nothing_is_preloaded_if_no_node_starts(loaded: dict[str, set[str]]) -> None:
    assert "orrery.node.serve" not in loaded["none"]


def test_a_configuration_is_parsed_again_if_its_file_or_variables_change(tmp_path) -> None:
    file = tmp_path / "gateway.toml"
    file.write_text('node = "a"')
    first = read_config("gateway", str(file), {})
    assert read_config("gateway", str(file), {"HOME": "/"}) is first
    assert read_config("gateway", str(file), {"ORRERY_NODE": "b"}).node == "b"
    file.write_text('node = "c"')
    assert read_config("gateway", str(file), {}).node == "c"
