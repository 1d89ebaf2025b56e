"""Runs a command beside a server that counts visits in Redis, and fails if its idle connection has been closed."""

import os
import select
import socket
import subprocess
import sys
import threading

from counter import ADDRESS, count_with_retry


def serve(listener: socket.socket, idle: socket.socket) -> None:
    while True:
        client, _ = listener.accept()
        with client:
            is_closed, _, _ = select.select([idle], [], [], 0)
            client.sendall(b"0" if is_closed else b"%d" % count_with_retry("visits"))


with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(ADDRESS) as idle:
    threading.Thread(target=serve, args=(listener, idle), daemon=True).start()
    os.environ["SERVER_PORT"] = str(listener.getsockname()[1])
    sys.exit(subprocess.call(sys.argv[1:]))
