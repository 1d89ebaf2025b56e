"""A restored cluster sends nothing to HTTP targets until its operator releases the deliveries."""

import json
import re
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest

from tests.conformance.backup.commands import SMALL, environment, orrery
from tests.conformance.clusters import OrreryCluster, wait_for

pytestmark = pytest.mark.timeout(300)


@pytest.fixture
def target():
    """The URL of a server, and the bodies that it has received, by path."""
    received = {"/schedule": [], "/sns": []}

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            received[self.path].append(self.rfile.read(int(self.headers.get("content-length", 0))))
            self.send_response(200)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}", received
        server.shutdown()
        thread.join()


def call(folder, **parameters):
    with urlopen(environment(folder)["AWS_ENDPOINT_URL"], urlencode(parameters).encode(), 30) as response:
        return response.read().decode()


@pytest.mark.rotating
def test_http_deliveries_wait_for_their_release(target, tmp_path):
    url, received = target
    old = tmp_path / "old"
    new = tmp_path / "new"
    topic = {"TopicArn": "arn:aws:sns:us-east-1:000000000000:news"}
    with closing(OrreryCluster(old, services="scheduler,notifications", options=(*SMALL, "--dev"))) as cluster:
        call(old, Action="CreateTopic", Name="news")
        call(old, Action="CreateQueue", QueueName="ticks")
        call(old, Action="Subscribe", Protocol="http", Endpoint=f"{url}/sns", **topic)
        wait_for("the confirmation", lambda: received["/sns"], 30)
        call(old, Action="ConfirmSubscription", Token=json.loads(received["/sns"][0])["Token"], **topic)
        cluster.command("scheduler", "add", "post", "every 1s", "--post", f"{url}/schedule")
        cluster.command("backup", str(tmp_path / "repository"))
    orrery("restore", tmp_path / "repository", "--data-dir", new)
    for bodies in received.values():
        bodies.clear()
    try:
        notice = orrery("up", "--detach", "--dev", "--port-base", "auto", "--data-dir", new).stderr
        call(new, Action="Publish", Message="held", **topic)
        orrery("scheduler", "add", "tick", "every 1s", "--queue", "ticks", "--body", "tick", "--data-dir", new)
        assert "tick" in call(new, Action="ReceiveMessage", QueueUrl="ticks", WaitTimeSeconds=20)
        for command in ["status"], ["scheduler", "list"], ["clock", "advance", "3m", "--yes"]:
            result = orrery(*command, "--data-dir", new)
            assert "on hold" in result.stderr
        assert "schedule post" not in result.stdout
        assert not any(received.values())
        orrery("up", "--detach", "--data-dir", new, *re.search("`orrery up (.*)`", notice)[1].split())
        wait_for("the deliveries", lambda: received["/schedule"] and b"held" in b"".join(received["/sns"]), 30)
    finally:
        orrery("down", "--data-dir", new)
