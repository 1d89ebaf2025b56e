"""The console's search page in Chromium, with documents that `orrery search load` has read from a CSV file."""

import json
from contextlib import closing

import pytest

from tests.conformance.clusters import OrreryCluster
from tests.conformance.console.tab import MARKUP, Tab
from tests.unit.orrery.console.browser import CHROMIUM, browser

pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")


async def test_documents_are_searched_highlighted_and_shown_as_text(tmp_path):
    books = tmp_path / "books.csv"
    books.write_bytes(f'\ufeffisbn;title;year\r\n1;"Dune; {MARKUP}";1965\r\n2;Emma;1815\r\n'.encode())
    with closing(OrreryCluster(tmp_path / "cluster", services="search", options=("--profile", "small"))) as cluster:
        cluster.command("search", "load", "books", str(books), "--id", "isbn")
        async with browser(tmp_path / "profile") as session:
            await session.open("about:blank")
            tab = Tab(session)
            await tab.visit(json.loads(cluster.command("env", "--json"))["ORRERY_CONSOLE_URL"])
            await tab.click("#navigation a", "Search")
            await tab.expect("article bdi", "1", "2")
            await tab.expect_text("article dd", f"Dune; {MARKUP}")
            await tab.assert_clean()
            await tab.enter("q", "title:dune AND year:>1900")
            await tab.expect("article bdi", "1")
            await tab.expect("article mark", "Dune")
            await tab.expect_text("article dd", f"Dune; {MARKUP}")
            await tab.assert_clean()
            await tab.enter("q", "title:(dune")
            await tab.expect("article bdi")
            await tab.expect_text(".search .problem", "parse")
