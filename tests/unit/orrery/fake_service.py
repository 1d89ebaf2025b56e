"""A fake service process for testing the supervisor.

    python fake_service.py CLUSTER_DIRECTORY NODE,ADMIN_ADDRESS,CLIENT_ADDRESS,PEER_ADDRESS...

It listens on its client, peer and admin ports, serves `/readyz` and `/info`, and exits on SIGTERM. Its
behavior is read at startup from `mood-<node>` in the cluster directory: `crash` prints two lines and exits with 3;
`unready` always reports no leader; `stubborn` ignores SIGTERM; `early` sets its clock an hour ahead.
`slow` reports progress for five seconds before it is ready, and `looping` repeats a step forever. `old` is 0.5.

A fake registry serves `/v1/health/service/NAME` from `health-NAME.json` in the same directory, or 503 if that is
missing. It reports the time since its last contact with kv from `kv-silence-ms`.

The tests start hundreds of these processes, so this module avoids slow imports such as `http.server` and `json`.
"""

import json
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable

Response = tuple[int, dict[str, str], str]
"""A status, headers and a body."""
STARTED_S = time.monotonic()


def main(root: str, *nodes: str) -> int:
    """Serves the nodes. The first runs on the main thread, which handles signals."""
    first, *others = ((root, *node.split(",")) for node in nodes)
    for arguments in others:
        threading.Thread(target=serve, args=arguments, daemon=True).start()
    return serve(*first)


def read_file(path: str) -> str | None:
    """Returns the file's text, or None if the file does not exist."""
    try:
        with open(path, encoding="utf-8") as file:
            return file.read()
    except FileNotFoundError:
        return None


def listen(address: str) -> socket.socket:
    host, port = address.rsplit(":", 1)
    return socket.create_server((host, int(port)))


def serve(root: str, node: str, admin_address: str, client_address: str, peer_address: str) -> int:
    mood = read_file(f"{root}/mood-{node}") or ""
    print(f'{{"time": "2026-01-01T00:00:00.000Z", "level": "info", "message": "begun", "mood": "{mood}"}}', flush=True)
    if mood == "crash":
        print("it all went wrong", file=sys.stderr, flush=True)
        return 3
    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGTERM, signal.SIG_IGN if mood == "stubborn" else lambda *_: os._exit(0))
    if node.startswith("registry-"):
        arguments = listen(client_address), lambda path: health_response(root, path)
        threading.Thread(target=serve_http, args=arguments, daemon=True).start()
    elif client_address:
        listen(client_address).detach()
    if peer_address:
        listen(peer_address).detach()
    serve_http(listen(admin_address), lambda path: admin_response(node, mood, path))
    return 0


def admin_response(node: str, mood: str, path: str) -> Response:
    now = time.gmtime(time.time() + 3600 * (mood == "early"))
    headers = {"date": time.strftime("%a, %d %b %Y %H:%M:%S GMT", now)}
    if path == "/info":
        role = "leader" if node == "kv-1" else "follower"
        replicas = ', "replicas": ["kv-1", "kv-2", "kv-3", "kv-4"]' if mood == "degraded" else ""
        if mood == "old":
            return 200, headers, json.dumps({"node": node, "role": role, "version": "0.5.0"})
        if mood == "placed":
            shard = {"group": 2, "nodes": [node], "unavailable": [], "missing": 0, "leader": node, "size_bytes": 2000}
            shard |= {"moving_to": "kv-2", "moving_from": [node], "declined": ""}
            placement = {"replicas": 1, "zones": {node: "east", "kv-2": ""}, "shards": [shard]}
            return 200, headers, json.dumps({"pid": os.getpid(), "role": role, "placement": placement})
        return 200, headers, f'{{"node": "{node}", "role": "{role}"{replicas}}}'
    if mood == "unready":
        return 503 if path == "/readyz" else 200, headers, "[-] leader known: none yet\nnot ready\n"
    tenths = int((time.monotonic() - STARTED_S) * 10)
    if mood == "looping" or (mood == "slow" and tenths < 50):
        return 503, headers, f"[-] started: replaying: entry {(tenths if mood == 'slow' else tenths % 5) * 500:,}\n"
    return 200, headers, "ready\n"


def health_response(root: str, path: str) -> Response:
    headers = {"X-Consul-LastContact": read_file(f"{root}/kv-silence-ms") or "0"}
    body = read_file(f"{root}/health-{path.rpartition('/')[2]}.json")
    return (503, headers, "kv was never heard") if body is None else (200, headers, body)


def serve_http(listener: socket.socket, respond: Callable[[str], Response]) -> None:
    """Serves one request per connection until the process exits. `respond` receives the path of a GET request."""
    while True:
        threading.Thread(target=serve_connection, args=(listener.accept()[0], respond), daemon=True).start()


def serve_connection(connection: socket.socket, respond: Callable[[str], Response]) -> None:
    with connection, connection.makefile("rb") as request:
        words = request.readline().decode("latin-1").split()
        while request.readline().strip():
            pass
        if len(words) != 3:
            return
        status, headers, text = respond(words[1]) if words[0] == "GET" else (501, {}, "")
        body = text.encode()
        fields = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        connection.sendall(f"HTTP/1.0 {status} Fake\r\n{fields}content-length: {len(body)}\r\n\r\n".encode() + body)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
