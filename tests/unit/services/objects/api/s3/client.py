"""An S3 client that signs its requests and calls the handler directly."""

from base64 import b64encode
from collections.abc import Mapping
from hashlib import md5
from typing import NamedTuple

from net.http import BodyStream, Headers, Request
from net.s3 import signature
from net.s3.signature import Credentials
from runtime.real import SystemClock
from services.objects.api.s3.address import parse_target
from services.objects.api.s3.handler import S3Handler
from services.objects.records import AccessKey, User
from services.objects.xml_documents import Element, parse

KEY = AccessKey(id="AKIDEXAMPLE", secret="secret", user="root", created_ms=0)
USER = User(id="root", name="Root", is_root=True)
ANN = User(id="a1", name="ann", email="ann@example.com")
BOB = User(id="b2", name="bob")
ANN_KEY, BOB_KEY = (AccessKey(id=f"AK{user.name}", secret=user.name, user=user.id, created_ms=0) for user in (ANN, BOB))


class Reply(NamedTuple):
    status: int
    headers: Mapping[str, str]
    body: bytes
    length: int | None

    def xml(self, root: str) -> Element:
        return parse(self.body, root)

    @property
    def code(self) -> str | None:
        """The S3 error code of an error response."""
        return self.xml("Error").child_text("Code")


class S3Client:
    def __init__(self, handler: S3Handler, key: AccessKey | None = KEY, region: str = "us-east-1") -> None:
        self._region = region
        self._handler = handler
        self._key = key

    async def __call__(
        self, method: str, target: str, body: bytes = b"", /, *, signed_target: str = "", **headers: str
    ) -> Reply:
        """Sends a request. Underscores in header names stand for hyphens."""
        sent = {"host": "localhost", "content-length": str(len(body))}
        if body:
            sent["content-md5"] = b64encode(md5(body).digest()).decode()
        sent |= {name.replace("_", "-"): value for name, value in headers.items()}
        if self._key is not None:
            sent |= signature_headers(
                self._key, method, signed_target or target, sent, SystemClock().wall_s(), self._region
            )
        # Header values are sent as UTF-8 and decoded as Latin-1.
        fields = [(name, value.encode().decode("latin-1")) for name, value in sent.items()]
        request = Request(method, target, Headers(fields), b"", "1.1", "", BodyStream.from_bytes(body))
        response = await self._handler(request)
        if isinstance(response.body, bytes):
            data = response.body
        else:
            data = b"".join([bytes(piece) async for piece in response.body])
            assert response.length in (None, len(data))
        return Reply(response.status, dict(response.headers), data, response.length)


def signature_headers(
    key: AccessKey, method: str, target: str, headers: Mapping[str, str], now_s: float, region: str = "us-east-1"
) -> dict[str, str]:
    """Returns the signature headers for a request with `headers`."""
    address = parse_target(target, "localhost", ())
    credentials = Credentials(key.id, key.secret)
    return signature.signing_headers(credentials, region, method, address.canonical_path, address.query, headers, now_s)
