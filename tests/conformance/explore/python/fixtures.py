"""Tests with Orrery's fixtures. Each records whether its process has started a controller."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from counter import call, count_with_retry

os.environ["SET_BY_TEST"] = "red"


@pytest.fixture(autouse=True)
def _record(clean_orrery, request):
    yield
    assert os.environ["COLOR"] == "red"
    has_controller = clean_orrery._controller is not None
    with Path("runs").open("a") as file:
        print(json.dumps({"test": request.node.name, "has_controller": has_controller}), file=file)


@pytest.fixture(scope="session")
def rule():
    """Changes the cluster without an entry in the request log."""
    subprocess.run([sys.executable, "-m", "orrery.main", "fault", "add", "redis:GET error"], check=True)


def test_unused():
    assert count_with_retry("a") == 1


def test_after_a_hook():
    assert call("GET a") == "-1"


def test_after_a_fixture(rule):
    assert call("GET a") == "-1"


def test_with_a_method(clean_orrery):
    assert clean_orrery.status()
    assert call("GET a") == "-1"
