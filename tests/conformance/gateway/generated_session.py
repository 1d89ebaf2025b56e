"""Session of a client generated from `/openapi.json`.

Arguments: the gateway's URL, and an empty directory for the client.
"""

import json
import subprocess
import sys
from base64 import b64decode, b64encode
from importlib import import_module
from pathlib import Path
from typing import Any

import httpx
from openapi_spec_validator import validate

NAMES = ("plain", "with space", "a/b", "100%?#&=+", "Grüße/日本語", "a%2Fb", "quote'\"<>")
LARGE = b"\0\xff" * 400_000


def generate(gateway: str, folder: Path) -> None:
    """Validates the OpenAPI document, generates a client from it, and makes the client importable."""
    document = httpx.get(f"{gateway}/openapi.json").raise_for_status().json()
    validate(document)
    file = folder / "openapi.json"
    file.write_text(json.dumps(document))
    command = ("generate", "--path", str(file), "--output-path", str(folder / "client"), "--meta", "none")
    tool = Path(sys.executable).parent / "openapi-python-client"
    done = subprocess.run([tool, *command], capture_output=True, text=True, check=True)
    # The generator does not support streams. Any other warning is an error.
    warnings = [line for line in done.stdout.splitlines() if line.startswith("WARNING") or "Unsupported" in line]
    assert all("x-ndjson" in line for line in warnings if not line.startswith("WARNING")), done.stdout
    sys.path.insert(0, str(folder))


class Session:
    """The generated client and the result of each check."""

    def __init__(self, gateway: str) -> None:
        self.client = import_module("client").Client(base_url=gateway, timeout=httpx.Timeout(30.0))
        self.models = import_module("client.models")
        self.results: dict[str, str] = {}

    def call(self, name: str, *arguments: object, **fields: object) -> Any:
        """Calls the operation `name`, such as `lock.locks_list`."""
        return import_module(f"client.api.{name}").sync(*arguments, client=self.client, **fields)

    def check(self, name: str, found: object, wanted: object) -> None:
        self.results[name] = "ok" if found == wanted else f"{found!r} is not {wanted!r}"


def check_locks(session: Session) -> None:
    call = session.call
    models = session.models
    for name in NAMES:
        held = call("lock.locks_acquire", name, body=models.LockAcquireRequestBody(owner="generated"))
        queue = call("lock.locks_inspect", name).queue
        session.check(f"lock {name}", [(each.token, each.owner) for each in queue], [(held.token, "generated")])
        refused = call("lock.locks_acquire", name)
        session.check(f"lock {name} twice", refused.code, 4)
        call("lock.locks_end", held.session_id)
    listed = {each.name for each in call("lock.locks_list").locks}
    session.check("no lock is left", listed, set())


def check_registry(session: Session) -> None:
    call = session.call
    models = session.models
    watched = import_module("client.api.registry.registry_watch")._get_kwargs(service="shop")
    with session.client.get_httpx_client().stream(**watched) as stream:
        lines = stream.iter_lines()
        session.check("a stream begins at once", json.loads(next(lines))["result"]["is_snapshot"], True)
        instance = models.RegistryInstance(
            service="shop", id="shop/ä 1", address="10.0.0.5", port=8080, tags=["a", "b"]
        )
        call("registry.registry_register", body=instance)
        changed = next(found for line in lines if (found := json.loads(line)["result"]["changed"]))
        session.check("and goes on", changed[0]["instance"]["id"], "shop/ä 1")
    (found,) = call("registry.registry_list_instances", "shop", tags=["a", "b"], passing_only=True).endpoints
    session.check("an instance", (found.address, found.instance.port), ("10.0.0.5", 8080))
    session.check("tags that it lacks", call("registry.registry_list_instances", "shop", tags=["c"]).endpoints, [])
    call("registry.registry_deregister", "shop/ä 1")
    session.check("an instance that is gone", call("registry.registry_deregister", "shop/ä 1").code, 5)


def check_kv(session: Session) -> None:
    call = session.call
    models = session.models
    key = b64encode(b"generated/\0").decode()
    value = b64encode(LARGE).decode()
    call("kv.kv_put", body=models.EtcdserverpbPutRequest(key=key, value=value))
    (pair,) = call("kv.kv_range", body=models.EtcdserverpbRangeRequest(key=key)).kvs
    session.check("a large value", b64decode(pair.value) == LARGE, True)
    session.check("a key without a name", call("kv.kv_put", body=models.EtcdserverpbPutRequest(value=key)).code, 3)


def check_queues(session: Session) -> None:
    call = session.call
    models = session.models
    settings = models.BrokerQueueSettings(lease_ms="60000")
    session.check("a new queue", call("broker.queues_create", "generated", body=settings).ready, "0")
    other = models.BrokerQueueSettings(lease_ms="1")
    session.check("with other settings", call("broker.queues_create", "generated", body=other).code, 6)
    bodies = [LARGE, "Grüße".encode(), b""]
    messages = [models.BrokerOutgoingMessage(body=b64encode(body).decode()) for body in bodies]
    call("broker.queues_send", "generated", body=models.BrokerSendRequestBody(messages=messages))
    wanted = models.BrokerReceiveRequestBody(count=10)
    received = call("broker.queues_receive", "generated", body=wanted).messages
    session.check("messages", [b64decode(each.body) for each in received] == bodies, True)
    receipts = [models.BrokerReceipt(id=each.id, lease=each.lease) for each in received]
    done = models.BrokerAcknowledgeRequestBody(receipts=receipts)
    session.check("acknowledged", call("broker.queues_acknowledge", "generated", body=done).lost_ids, [])
    session.check("acknowledged again", len(call("broker.queues_acknowledge", "generated", body=done).lost_ids), 3)
    session.check("an unknown queue", call("broker.queues_describe", "none").code, 5)


def main(gateway: str, folder: str) -> dict[str, str]:
    generate(gateway, Path(folder))
    session = Session(gateway)
    for part in (check_locks, check_registry, check_kv, check_queues):
        part(session)
    return session.results


if __name__ == "__main__":
    print(json.dumps(main(*sys.argv[1:])))
