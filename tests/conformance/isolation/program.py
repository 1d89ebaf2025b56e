"""An application's test that deletes everything at an address from each source, and reports what it has reached.

`checkouts.py` copies it into a project, together with the module `fixed` that has the hard-coded address.
"""

import json
import os
import socket
from pathlib import Path
from urllib.parse import urlsplit

import fixed

URL_AT_IMPORT = os.environ.get("REDIS_URL", "")


def send(url, command):
    address = urlsplit(url)
    with socket.create_connection((address.hostname, address.port), timeout=60) as connection:
        connection.sendall(f"{command}\r\n".encode())
        return connection.recv(1024).decode().strip()


def load_dotenv():
    """Sets the variables of `.env` that are not set yet, as dotenv libraries do."""
    for line in Path(".env").read_text().splitlines():
        name, _, value = line.partition("=")
        os.environ.setdefault(name, value)


def flush(url):
    """Deletes all keys at an address. Returns which server had it."""
    own_node = "redis://" + os.environ["REDIS_CLUSTER_NODES"]
    try:
        assert send(own_node, "SET canary 1") == "+OK"
        assert send(url, "FLUSHALL") == "+OK"
        has_canary = send(own_node, "EXISTS canary") != ":0"
    except (AssertionError, OSError) as error:
        return repr(error)
    return "another server" if has_canary else "the temporary cluster"


def test_flush():
    load_dotenv()
    urls = {
        "shell": os.environ["SHELL_STORE"],
        ".env": os.environ["DOTENV_STORE"],
        "[env]": os.environ["TABLE_STORE"],
        "import time": URL_AT_IMPORT,
        "code": fixed.URL,
    }
    reached = {source: flush(url) for source, url in urls.items()}
    with Path("reports").open("a") as reports:
        print(json.dumps({"reached": reached, "data_dir": os.environ["ORRERY_DATA_DIR"]}), file=reports)


if __name__ == "__main__":
    test_flush()
