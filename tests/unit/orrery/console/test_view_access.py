"""A view can require the console key."""

import pytest

from net.http import Headers, Request
from orrery.console.access_control import KEY_HEADER, AccessControl
from orrery.console.clusters import LocalCluster
from orrery.console.server import Console
from plugin.local.state import ClusterDirectory
from plugin.views import RowPage
from services.objects.operations.views import DrivesView


@pytest.mark.parametrize(
    ("console_key", "sent_key", "needs_key", "status"),
    [("key", "", False, 200), ("key", "", True, 401), ("key", "key", True, 200), (None, "", True, 404)],
)
async def test_a_view_decides_whether_it_requires_the_key(
    monkeypatch, tmp_path, console_key, sent_key, needs_key, status
):
    async def read(view, api, asked):
        return RowPage([])

    monkeypatch.setattr(DrivesView, "read", read)
    monkeypatch.setattr(DrivesView, "needs_key", needs_key)
    cluster = LocalCluster(ClusterDirectory(str(tmp_path)))
    console = Console(cluster, AccessControl(console_key, is_open=True), None, None)
    headers = Headers([("host", "127.0.0.1"), (KEY_HEADER, sent_key)])
    assert (await console(Request("GET", "/api/views/objects/0", headers, b"", "1.1"))).status == status
