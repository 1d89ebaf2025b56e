"""The project file that `orrery init` derives works without an edit, on whichever ports the cluster has."""

import json
import subprocess
import sys

COMPOSE = """
services:
  db:
    image: postgres
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/db}
    secrets: [db]
  cache:
    image: redis
    command: --notify-keyspace-events Ex
  app:
    build: .
    environment: {SHOP_DB: "postgres://postgres:${PW}@db/postgres", QUEUE_URL: "redis://cache/2", CACHE_HOST: cache}
secrets:
  db: {file: password.txt}
"""
PROGRAM = r"""
import json, os, psycopg, socket
address = os.environ["CACHE_HOST"], os.environ["CACHE_PORT"]
assert os.environ["QUEUE_URL"] == "redis://%s:%s/2" % address
cache = socket.create_connection(address)
cache.sendall(b"CONFIG GET notify-keyspace-events\r\nQUIT\r\n")
(user,) = psycopg.connect(os.environ["SHOP_DB"]).execute("SELECT current_user").fetchone()
print(json.dumps([user, cache.makefile().read().split()[4]]))
"""


def test_the_application_reaches_a_cluster_on_free_ports(tmp_path):
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    (tmp_path / "password.txt").write_text("private\n")
    (tmp_path / ".env").write_text("PW=private\n")
    orrery = [sys.executable, "-m", "orrery.main"]
    subprocess.run([*orrery, "init", "--from=compose.yaml"], cwd=tmp_path, check=True)
    command = [*orrery, "run", "--ports=auto", "--", sys.executable, "-c", PROGRAM]
    output = subprocess.check_output(command, cwd=tmp_path)
    assert json.loads(output) == ["postgres", "xE"]
