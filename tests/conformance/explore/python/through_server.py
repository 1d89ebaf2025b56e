"""A test of the server of `with_server.py`."""

import os
import socket


def test_visit():
    with socket.create_connection(("127.0.0.1", int(os.environ["SERVER_PORT"]))) as connection:
        assert connection.recv(100) == b"1"
