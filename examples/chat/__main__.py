"""A stateless chat worker. If it fails, clients reconnect to another worker and resume from the last message id."""

import json
import os
import secrets
import threading
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from websockets.datastructures import Headers
from websockets.exceptions import ConnectionClosed
from websockets.http11 import Request, Response
from websockets.sync.server import ServerConnection, serve

from examples.cache import Cache
from examples.chat.members import Members
from examples.chat.pictures import Pictures
from examples.chat.rooms import Rooms
from examples.web import STYLESHEET
from orrery_client import Orrery

LOBBY = "lobby"
"""The room that is always public."""
WAIT_S = 1.0
"""Seconds that a reader waits for messages before it refreshes presence."""
MESSAGE_BYTES_MAX = 64 * 1024
NOT_OPEN = "you are not a member of this room"
PAGE = Path(__file__).with_name("page.html")


class Chat:
    """Handles WebSocket connections."""

    def __init__(self, orrery: Orrery) -> None:
        self._services = orrery.services
        self._rooms = Rooms(Cache(orrery))
        self._members = Members(orrery.kv)
        self._pictures = Pictures()

    def serve_page(self, _: ServerConnection, request: Request) -> Response | None:
        """Serves the page and its stylesheet to requests that are not WebSocket handshakes."""
        if "upgrade" in request.headers:
            return None
        if request.path == "/style.css":
            file = STYLESHEET
            kind = "css"
        else:
            file = PAGE
            kind = "html"
        head = Headers({"content-type": f"text/{kind}; charset=utf-8", "connection": "close"})
        return Response(HTTPStatus.OK, "OK", head, file.read_bytes())

    def handle_connection(self, connection: ServerConnection) -> None:
        """Serves a connection to `/ROOM?name=…&password=…&after=…` until it closes."""
        assert connection.request is not None
        url = urlsplit(connection.request.path)
        # `bob+ann` and `ann+bob` are the same room.
        asked = dict(parse_qsl(url.query))
        room = "+".join(sorted(unquote(url.path[1:]).split("+"))) or LOBBY
        name = asked.get("name", "")
        if not name or "+" in name:
            connection.close(1008, "a name must not be empty or contain +")
        elif not self._members.authenticate(name, asked.get("password", "")):
            connection.close(1008, "this name is already in use")
        elif not self._members.can_join(name, room):
            connection.close(1008, NOT_OPEN)
        else:
            begin = (room, name, asked.get("after", "0"))
            sender = threading.Thread(target=self._close_connection_after(self._send_updates, connection), args=begin)
            sender.start()
            with suppress(ConnectionClosed):
                for text in connection:
                    self._handle_message(connection, room, name, json.loads(text))
            sender.join()
            self._rooms.leave(room, name)

    def _close_connection_after(self, work: Callable[..., None], connection: ServerConnection) -> Callable[..., None]:
        def run(*arguments: str) -> None:
            try:
                with suppress(ConnectionClosed):
                    work(connection, *arguments)
            finally:
                # Close the connection when this thread exits, so that the client reconnects.
                connection.close()

        return run

    def _send_updates(self, connection: ServerConnection, room: str, name: str, after: str) -> None:
        last_state: object = None
        while True:
            for message in self._rooms.read(room, after, WAIT_S):
                after = message["id"]
                if "members" in message and not self._members.can_join(name, room):
                    connection.close(1008, NOT_OPEN)
                if "picture" in message:
                    message["link"] = self._pictures.download_url(message["picture"])
                connection.send(json.dumps(message))
            workers = sorted(worker.address for worker in self._services.find("chat"))
            if (state := {**self._rooms.refresh_presence(room, name), "workers": workers}) != last_state:
                last_state = state
                connection.send(json.dumps(state))
            connection.ping()

    def _handle_message(self, connection: ServerConnection, room: str, name: str, message_in: dict[str, Any]) -> None:
        match message_in:
            case {"number": number, **content} if content.keys() <= {"text", "picture"}:
                connection.send(json.dumps({"sent": number, "id": self._rooms.post(room, name, number, content)}))
            case {"seen": id_}:
                self._rooms.mark_read(room, name, id_)
            case {"upload": _}:
                connection.send(json.dumps(self._pictures.new_upload_url()))
            case {"members": list(members)} if name in members and room != LOBBY:
                self._members.make_private(room, members)
                # This message makes each connection recheck its access, which disconnects non-members.
                self._rooms.post(room, name, secrets.token_hex(), {"members": ", ".join(members)})


with Orrery() as orrery:
    chat = Chat(orrery)
    port = int(os.environ.get("PORT", "0"))
    with serve(
        chat.handle_connection, "127.0.0.1", port, process_request=chat.serve_page, max_size=MESSAGE_BYTES_MAX
    ) as server:
        port = server.socket.getsockname()[1]
        with orrery.services.register("chat", port):
            print(f"chat: http://127.0.0.1:{port}", flush=True)
            server.serve_forever()
