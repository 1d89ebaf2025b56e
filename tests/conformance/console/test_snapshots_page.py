"""The Snapshots page. A restore changes all data, so the test has its own cluster."""

import json
from contextlib import ExitStack

from cluster.deployment.variables import CONSOLE_VARIABLE
from tests.conformance.clock.apis import Redis
from tests.conformance.clusters import OrreryCluster

NAMES = ".data-list td:first-child"


async def test_a_snapshot_is_saved_restored_and_deleted(blank_tab, tmp_path):
    tab = blank_tab
    with ExitStack() as stack:
        cluster = OrreryCluster(tmp_path / "data", services="cache", options=("--profile", "small"))
        stack.callback(cluster.close)
        variables = json.loads(cluster.command("env", "--json"))
        redis = Redis(variables["REDIS_URL"])
        stack.callback(redis.close)
        await tab.visit(variables[CONSOLE_VARIABLE])
        await tab.click("#navigation a", "Snapshots")
        await tab.expect_text(".data-list .status", "There are no snapshots")
        redis("SET", "stock", "5")
        await tab.click("#page button", "Save snapshot")
        await tab.submit("Save", name="../seeded")
        await tab.expect_text("dialog .problem", "not a valid snapshot name")
        await tab.submit("Save", name="seeded")
        await tab.expect(NAMES, "seeded")
        await tab.expect_text(".data-list td:nth-child(3)", "B")

        redis("SET", "stock", "4")
        await tab.click("#page button", "Save snapshot")
        await tab.submit("Save", name="seeded")
        await tab.expect_text("dialog .problem", "Press Save again to replace it")
        await tab.submit("Cancel")
        await tab.click(".data-list button", "Restore")
        await tab.expect("dialog[open] h2", "Restore the snapshot seeded?")
        assert redis("GET", "stock") == "4"
        await tab.submit("Restore")
        await tab.expect("#page .outcome", "Restored seeded.")
        assert redis("GET", "stock") == "5"
        await tab.expect(NAMES, "before-restore", "seeded")

        await tab.click("[aria-label='Delete seeded']", "Delete")
        await tab.submit("Delete")
        await tab.expect(NAMES, "before-restore")
