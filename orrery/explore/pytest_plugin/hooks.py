"""The module that PYTEST_PLUGINS names. It connects to Orrery, and turns off options that would disturb a rerun."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from typing import Any

import pytest

from .connection import Connection, take_socket_path
from .session import Exploring, Replaying

_OPTIONS: dict[str, object] = {
    "numprocesses": 0,  # pytest-xdist
    "dist": "no",
    "distload": False,
    "tx": [],
    "cov_source": [],  # pytest-cov
    "randomly_reorganize": False,  # pytest-randomly
    "random_order_enabled": False,  # pytest-random-order
    "random_order_bucket": "default:module",
    "random_order_seed": "default:0",
}
_EXPLORATION_OPTIONS: dict[str, object] = {
    "maxfail": 0,
    "stepwise": False,
    "usepdb": False,
    "trace": False,
    "xmlpath": None,
    "htmlpath": None,  # pytest-html
    "color": "no",
}
_overrides: dict[str, object] = {}


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> Iterator[None]:
    """Greets Orrery before any code of the application runs."""
    path = take_socket_path()
    if path:
        connection = Connection(path)
        invocation = early_config.invocation_params
        settings = connection.call("hello", arguments=list(map(str, invocation.args)), working_dir=str(invocation.dir))
        _overrides.update(_OPTIONS)
        if settings["mode"] == "replay":
            plugin: object = Replaying(connection, settings["test"])
        else:
            _overrides.update(_EXPLORATION_OPTIONS, basetemp=settings["temporary_dir"])
            plugin = Exploring(connection, settings["stacks_path"], settings["data_dir"])
        early_config.pluginmanager.register(plugin, "orrery-explore-session")
        _override(early_config.known_args_namespace)
    yield


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_cmdline_main(config: pytest.Config) -> Iterator[Any]:
    """Overrides the options before other plugins read them."""
    _override(config.option)
    yield


def _override(options: argparse.Namespace) -> None:
    for name, value in _overrides.items():
        if hasattr(options, name):
            setattr(options, name, value)
