"""The gateway accepts every valid token from a certified OpenID Connect issuer (oidc-provider) that rotates its keys
under load. Also runs Project Wycheproof's signature vectors, most of which are tampered with.
"""

import http.client
import json
import os
import shutil
import subprocess
import threading
import urllib.request
from base64 import b64encode
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from cluster.oidc.key_set import parse_key_set
from cluster.oidc.options import ASYMMETRIC, SYMMETRIC
from cluster.oidc.strict_json import decode_base64url, decode_object
from cluster.oidc.tokens import Token, verify_signature
from tests.conformance.clients import BUILD_DIR, build_or_skip
from tests.conformance.clusters import ORRERY, orrery_skip_reason, wait_for
from tests.unit.free_ports import free_port

HERE = Path(__file__).parent
ROUTES = """
[upstreams.shop]
addresses = ["127.0.0.1:{shop}"]
[issuers.login]
issuer = "{issuer}"
audiences = ["shop"]
type = "at+jwt"
[[routes]]
path = "/*"
upstream = "shop"
auth = {{issuers = ["login"], scopes = ["orders"], headers = {{x-user = "sub"}}}}
"""


class UpstreamHandler(BaseHTTPRequestHandler):
    """An upstream that responds with the user name that the gateway forwarded."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        user = self.headers["x-user"].encode()
        self.send_response(200)
        self.send_header("content-length", str(len(user)))
        self.end_headers()
        self.wfile.write(user)

    def log_message(self, *args: object) -> None:
        """Suppresses request logging."""


@pytest.fixture(scope="module")
def issuer() -> Iterator[str]:
    folder = BUILD_DIR / "issuer"
    shutil.copytree(HERE / "js", folder, dirs_exist_ok=True)
    build_or_skip("npm", "ci", "--no-audit", "--no-fund", folder=folder)
    with subprocess.Popen(["node", str(folder / "issuer.js")], stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        yield f"http://127.0.0.1:{process.stdout.readline().strip()}"
        process.terminate()


@pytest.fixture(scope="module")
def gateway(issuer: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    shop = ThreadingHTTPServer(("127.0.0.1", 0), UpstreamHandler)
    threading.Thread(target=shop.serve_forever, daemon=True).start()
    routes = tmp_path_factory.mktemp("issuer") / "routes.toml"
    routes.write_text(ROUTES.format(shop=shop.server_port, issuer=issuer))
    address = f"127.0.0.1:{free_port()}"
    settings = {
        "ORRERY_GATEWAY__LISTEN": address,
        "ORRERY_GATEWAY__ROUTES_FILE": str(routes),
        "ORRERY_ADMIN__LISTEN": f"127.0.0.1:{free_port()}",
    }
    with subprocess.Popen([str(ORRERY), "serve", "gateway"], env={**os.environ, **settings}) as process:
        try:
            wait_for("the gateway", lambda: get_with_token(address, "") == (401, b""), 30)
            yield address
        finally:
            process.terminate()
            shop.shutdown()
            shop.server_close()


def get_with_token(address: str, token: str) -> tuple[int, bytes]:
    """Returns the status and, on success, the upstream's response body."""
    connection = http.client.HTTPConnection(address, timeout=20)
    try:
        connection.request("GET", "/", headers={"authorization": f"Bearer {token}", "x-user": "root"} if token else {})
        reply = connection.getresponse()
        return reply.status, reply.read() if reply.status == 200 else b""
    except ConnectionError:
        return 0, b""
    finally:
        connection.close()


def new_token(issuer: str, scope: str = "orders") -> str:
    request = urllib.request.Request(
        f"{issuer}/token",
        data=f"grant_type=client_credentials&scope={scope}".encode(),
        headers={"authorization": "Basic " + b64encode(b"till:secret").decode()},
    )
    with urllib.request.urlopen(request, timeout=20) as reply:
        return str(json.load(reply)["access_token"])


def test_tokens_are_accepted_during_key_rotation(issuer: str, gateway: str) -> None:
    first = new_token(issuer)
    assert get_with_token(gateway, first) == (200, b"till")
    assert get_with_token(gateway, new_token(issuer, ""))[0] == 403
    assert get_with_token(gateway, first[:-8] + "AAAAAAAA")[0] == 401
    answers: list[tuple[int, bytes]] = []
    for _ in range(2):
        rotating = threading.Thread(target=lambda: urllib.request.urlopen(f"{issuer}/rotate", timeout=20).close())
        rotating.start()
        answers += [get_with_token(gateway, new_token(issuer)) for _ in range(20)]
        rotating.join()
        answers.append(get_with_token(gateway, new_token(issuer)))
    assert set(answers) == {(200, b"till")}


VECTORS = "github.com/c2sp/wycheproof@v0.0.0-20260902155932-3fa63dd0344a"
DISPUTED = {
    "signature": {
        **dict.fromkeys((346, 347, 350, 351), "their keys name another algorithm than the signatures"),
        **dict.fromkeys((367, 370), "the same bytes as 357, which is valid"),
        **dict.fromkeys((372, 373), "RFC 7515 has no question marks in base64url"),
    },
    "key": {1: "it asks for one kind of key in a set", 4: "names of keys may repeat", 7: "a flaw of keys themselves"},
}
"""Vectors for which Orrery's result deliberately differs, with the reasons."""


@pytest.mark.parametrize("kind", ["signature", "key"])
def test_wycheproof(kind: str) -> None:
    if shutil.which("go") is None:
        pytest.skip("go not found: it gets the vectors")
    done = subprocess.run(["go", "mod", "download", "-json", VECTORS], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        pytest.skip(f"go cannot get the vectors: {done.stdout}{done.stderr}")
    file = Path(json.loads(done.stdout)["Dir"]) / "testvectors_v1" / f"json_web_{kind}_test.json"
    groups = json.loads(file.read_text())["testGroups"]
    assert sum(len(group["tests"]) for group in groups) > 20
    for group in groups:
        key = group.get("public") or group["private"]
        keys = key if "keys" in key else {"keys": [key]}
        for test in group["tests"]:
            is_right = is_signature_valid(json.dumps(keys).encode(), test["jws"]) is (test["result"] == "valid")
            assert is_right is (test["tcId"] not in DISPUTED[kind]), test


def is_signature_valid(keys: bytes, jws: object) -> bool:
    """Returns whether the signature is valid. The payloads are not JWT claims."""
    if not isinstance(jws, str) or jws.count(".") != 2:
        return False
    head, payload, signature = jws.encode().split(b".")
    try:
        header = decode_object(decode_base64url(head))
        decode_base64url(payload)
        kid = header.get("kid")
        algorithm = str(header.get("alg"))
        token = Token(algorithm, str(kid) if kid else None, "", {}, head + b"." + payload, decode_base64url(signature))
        return verify_signature(token, parse_key_set(keys, ASYMMETRIC + SYMMETRIC))
    except ValueError:
        return False
