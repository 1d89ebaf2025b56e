"""A pytest plugin for LocalStack's suite. It runs in the suite's own environment."""

import os

import pytest


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart():
    """Points the suite's raw HTTP requests at the cluster. Its conftest sets their port to 4566."""
    from localstack import config

    host, _, port = os.environ["GATEWAY_LISTEN"].rpartition(":")
    config.GATEWAY_LISTEN = config.UniqueHostAndPortList([config.HostAndPort(host=host, port=int(port))])


def pytest_collection_modifyitems(items):
    """Removes the excluded tests, and records in the report how each case was verified against AWS."""
    excluded = os.environ["ORRERY_EXCLUDED_TESTS"].split()
    items[:] = [item for item in items if item.originalname not in excluded]
    for item in items:
        item.user_properties += [("marker", each.name) for each in item.iter_markers() if each.name.startswith("aws_")]
        if os.environ["ORRERY_RUN_SKIPPED_TESTS"]:
            item.own_markers = [each for each in item.own_markers if each.name not in ("skip", "skipif")]
