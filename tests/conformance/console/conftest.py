"""One cluster for the tests of all pages. Each test uses its own names."""

import json
from contextlib import closing

import pytest

from cluster.deployment.variables import CONSOLE_VARIABLE
from tests.conformance.clusters import OrreryCluster
from tests.conformance.console.tab import Tab
from tests.unit.orrery.console.browser import CHROMIUM, browser


@pytest.fixture(scope="package")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("console")
    with closing(OrreryCluster(folder, services="all", options=("--profile", "small"))) as cluster:
        yield cluster


@pytest.fixture(scope="package")
def variables(cluster):
    """The output of `orrery env`."""
    return json.loads(cluster.command("env", "--json"))


@pytest.fixture
async def blank_tab(tmp_path):
    if CHROMIUM is None:
        pytest.skip("chromium is not installed")
    async with browser(tmp_path / "profile") as session:
        await session.open("about:blank")
        yield (tab := Tab(session))
        await tab.assert_clean()


@pytest.fixture
async def tab(blank_tab, variables):
    """A tab that has opened the URL that `orrery up` prints."""
    await blank_tab.visit(variables[CONSOLE_VARIABLE])
    return blank_tab
