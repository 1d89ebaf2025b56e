"""One leader of a multi-leader note store. It accepts edits on its own, and copies the logs of the other servers."""

import json
import os
import re
import socket
import struct
import threading
import time
from contextlib import ExitStack, suppress
from http import HTTPStatus
from pathlib import Path
from urllib.parse import urlsplit

from websockets.datastructures import Headers
from websockets.exceptions import ConnectionClosed, WebSocketException
from websockets.http11 import Request, Response
from websockets.sync.client import connect
from websockets.sync.server import Server, ServerConnection, serve

from examples.notes.log import BATCH_ROWS, Log
from examples.web import STYLESHEET
from orrery_client import ClientError, Orrery
from orrery_client.crdt import MalformedState, decode_operations, encode_operations

HEARTBEAT_S = 1.0
PEER_TIMEOUT_S = 5.0
SEND_TIMEOUT_S = 10
MESSAGE_BYTES_MAX = 1 << 20
NOTE_PATH = re.compile(r"/notes/([\w-]{1,64})", re.ASCII)
LOCAL_ORIGIN = re.compile(r"http://(127\.0\.0\.1|localhost):\d+")
FILES = {
    "/": (Path(__file__).with_name("page.html"), "html"),
    "/rga.js": (Path(__file__).with_name("rga.js"), "javascript"),
    "/offline.js": (Path(__file__).with_name("offline.js"), "javascript"),
    "/style.css": (STYLESHEET, "css"),
}


class Notes:
    """Serves editors at `/notes/NAME` and other servers at `/log`."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._followers: dict[str, threading.Thread] = {}
        self._peers: list[str] = []

    def route(self, connection: ServerConnection, request: Request) -> Response | None:
        """Responds to plain HTTP requests. Returns None to accept a WebSocket handshake."""
        path = urlsplit(request.path).path
        note = NOTE_PATH.fullmatch(path)
        if "upgrade" in request.headers and (note or path == "/log"):
            return None
        if note:
            return connection.respond(HTTPStatus.OK, self._log.text(note[1]))
        if path not in FILES:
            return connection.respond(HTTPStatus.NOT_FOUND, "not found\n")
        file, kind = FILES[path]
        headers = Headers({"content-type": f"text/{kind}; charset=utf-8", "connection": "close"})
        return Response(HTTPStatus.OK, "OK", headers, file.read_bytes())

    def handle(self, connection: ServerConnection) -> None:
        """Streams the log to a connection, and stores the operations that an editor sends."""
        assert connection.request is not None
        note = NOTE_PATH.fullmatch(urlsplit(connection.request.path).path)
        if note is None:
            self._stream(connection, None)
            return
        threading.Thread(target=self._stream, args=(connection, note[1]), daemon=True).start()
        with suppress(ConnectionClosed):
            for message in connection:
                try:
                    operations = decode_operations(message)
                except MalformedState:
                    connection.close(1008, "the message is not a list of valid RGA operations")
                    return
                self._log.append((note[1], encode_operations([each]).decode()[1:-1]) for each in operations)

    def _stream(self, connection: ServerConnection, note: str | None) -> None:
        """Sends the log from its start. An editor treats the echo of its operation as the acknowledgment."""
        # A blocked send also blocks the keepalive, so only this timeout disconnects a client that stops reading.
        with suppress(OSError):  # The connection may be closed already.
            connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, struct.pack("ll", SEND_TIMEOUT_S, 0))
        position = 0
        is_current = False
        with suppress(ConnectionClosed), connection:
            while True:
                edits, position = self._log.read(note, position, HEARTBEAT_S if is_current else 0)
                is_current = len(edits) < BATCH_ROWS
                message = {"operations": [json.loads(each) for _, each in edits]} if note else {"edits": edits}
                connection.send(json.dumps({**message, "current": is_current, "peers": self._peers}))

    def follow(self, peers: list[str]) -> None:
        """Starts copying the log of each peer that is not connected."""
        self._peers = peers
        self._followers = {peer: thread for peer, thread in self._followers.items() if thread.is_alive()}
        for peer in set(peers) - self._followers.keys():
            self._followers[peer] = threading.Thread(target=self._copy, args=(peer,), daemon=True)
            self._followers[peer].start()

    def _copy(self, peer: str) -> None:
        with suppress(OSError, WebSocketException):
            with connect(f"ws://{peer}/log", proxy=None, max_size=None, close_timeout=0) as connection:
                while True:
                    self._log.append(json.loads(connection.recv(PEER_TIMEOUT_S))["edits"])


def listen(notes: Notes, port_file: Path) -> Server:
    """Listens on the replica's previous port if possible, because a browser stores unsent edits per origin."""

    def bind(port: str) -> Server:
        options = {"process_request": notes.route, "origins": [None, LOCAL_ORIGIN], "max_size": MESSAGE_BYTES_MAX}
        return serve(notes.handle, "127.0.0.1", int(port), **options)  # type: ignore[arg-type]

    if "PORT" in os.environ:
        return bind(os.environ["PORT"])
    with suppress(OSError, ValueError):
        return bind(port_file.read_text())
    server = bind("0")
    port_file.write_text(str(server.socket.getsockname()[1]))
    return server


log = Log(Path(os.environ.get("NOTES_DIR", ".notes")))
notes = Notes(log)
with listen(notes, log.path.with_suffix(".port")) as server, ExitStack() as stack:
    port = server.socket.getsockname()[1]
    threading.Thread(target=server.serve_forever, daemon=True).start()
    print(f"notes: http://127.0.0.1:{port}", flush=True)
    services = None if "PEERS" in os.environ else stack.enter_context(Orrery()).services
    if services is not None:
        stack.enter_context(services.register("notes", port))
    while True:
        if services is None:
            notes.follow(os.environ["PEERS"].replace(",", " ").split())
        else:
            with suppress(ClientError):  # Existing connections keep replicating while the registry is unavailable.
                notes.follow([each.address for each in services.find("notes") if each.address != f"127.0.0.1:{port}"])
        time.sleep(HEARTBEAT_S)
