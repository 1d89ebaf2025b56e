"""Tests the Java clients of OpenSearch, the clients of Elasticsearch 7.17, 8 and 9, and Spring Data."""

import json
import os
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.conformance.clients import BUILD_DIR, JAVA, build_or_skip, java_class_path, node_session, run_session
from tests.conformance.clusters import OrreryCluster

PROGRAMS = Path(__file__).parent / "clients"
PYTHON_CLIENTS = {"7": "7.17.13", "8": "8.19.3", "9": "9.5.1"}
CHECKS = dict.fromkeys(("info", "bulk", "search", "scroll", "errors"), "ok")


@pytest.fixture(scope="module")
def variables(tmp_path_factory):
    """The environment of one cluster, which serves the clients of both products."""
    with closing(OrreryCluster(tmp_path_factory.mktemp("search"), services="elasticsearch")) as cluster:
        yield json.loads(cluster.command("env", "--json"))


@pytest.fixture(scope="module")
def javascript():
    return node_session("search-js", PROGRAMS / "js")


@pytest.mark.parametrize(("product", "count"), [("opensearch", 22), ("elasticsearch", 17)])
def test_java_and_spring_data(variables, product, count):
    libraries = java_class_path(f"search-{product}", PROGRAMS / product)
    classes = BUILD_DIR / f"search-{product}-classes"
    sources = ("Checks.java", "SpringData.java", f"{product}/Session.java")
    build_or_skip("javac", "-parameters", "-proc:none", "-cp", libraries, "-d", str(classes), *sources, folder=PROGRAMS)
    session = [*JAVA, "-Dlog4j2.statusLoggerLevel=OFF", "-cp", f"{libraries}{os.pathsep}{classes}", "Session"]
    results = run_session(session, variables[f"{product.upper()}_URL"], within_s=600)
    assert ({name: result for name, result in results.items() if result != "ok"}, len(results)) == ({}, count)


@pytest.mark.parametrize("major", PYTHON_CLIENTS)
def test_python(variables, major):
    # The versions 8 and 9 require different versions of their transport, so each has its own directory.
    if not (packages := BUILD_DIR / f"search-elasticsearch{major}").exists():
        requirement = f"elasticsearch{major}=={PYTHON_CLIENTS[major]}"
        build_or_skip(sys.executable, "-m", "pip", "install", "--target", str(packages), requirement, folder=PROGRAMS)
    session = [sys.executable, "-S", str(PROGRAMS / "elasticsearch_py.py")]
    assert run_session(session, major, variables=variables | {"PYTHONPATH": str(packages)}) == CHECKS


@pytest.mark.parametrize("major", ["7", "8", "9"])
def test_javascript(variables, javascript, major):
    assert run_session(javascript, major, variables=variables) == CHECKS
