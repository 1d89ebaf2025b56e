"""Every S3 operation in botocore's model is either served or rejected. None is mistaken for another operation, and no
parameter or header is silently ignored.
"""

import gzip
import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

import pytest

from cluster.pipeline.core import UNKNOWN
from net.http import BodyStream, Headers, Request
from services.objects.api.s3 import handler as handler_module
from services.objects.api.s3.address import S3Address
from services.objects.api.s3.authentication import AuthenticatedUser
from services.objects.api.s3.handler import S3Handler
from services.objects.api.s3.operation import S3Request
from services.objects.errors import S3Error
from services.objects.metadata.buckets import CreateBucket
from services.objects.metadata.interface import Command, Metadata
from services.objects.metadata.objects import PutObject
from services.objects.metadata.uploads import BeginUpload
from services.objects.records import InlineData, Upload, Version
from tests.conformance.clients import PYTHON, clients_skip_reason
from tests.unit.cluster.pipeline.standalone import Recorder
from tests.unit.services.objects.api.s3.client import USER
from tests.unit.services.objects.api.s3.conftest import drives, handler

__all__ = ["drives", "handler"]

MODELS = PYTHON.parent.parent.glob("lib/python*/site-packages/botocore/data/s3/2006-03-01/service-2.json.gz")
OPERATION_ALIASES = {
    "GetBucketLifecycle": "GetBucketLifecycleConfiguration",
    "GetBucketNotification": "GetBucketNotificationConfiguration",
    "PutBucketLifecycle": "PutBucketLifecycleConfiguration",
    "PutBucketNotification": "PutBucketNotificationConfiguration",
}
"""Maps botocore's operation names to Orrery's, where they differ."""
REFUSED = (b"NotImplemented", b"InvalidRequest", b"InvalidArgument", b"MethodNotAllowed")
BODIES = {
    "CompleteMultipartUpload": "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>x</ETag></Part>"
    "</CompleteMultipartUpload>",
    "DeleteObjects": "<Delete><Object><Key>k</Key></Object></Delete>",
    "PutBucketLifecycleConfiguration": "<LifecycleConfiguration><Rule><Prefix>x</Prefix><Status>Enabled</Status>"
    "<Expiration><Days>1</Days></Expiration></Rule></LifecycleConfiguration>",
    "PutObjectRetention": "<Retention/>",
    "PutObjectTagging": "<Tagging><TagSet/></Tagging>",
}
"""Request bodies, without which these operations fail before reading their parameters."""
VALUES = {"x-amz-copy-source": "bkt/k", "partNumber": "1", "uploadId": "A" * 22, "x-amz-object-attributes": "ETag"}
IGNORABLE_PARAMETERS = {
    # These control features that Orrery does not have.
    "x-amz-bucket-object-lock-token",
    "x-amz-confirm-remove-self-bucket-access",
    "x-amz-mfa",
    "x-amz-object-annotation-directive",
    "x-amz-optional-object-attributes",
    "x-amz-request-payer",
    "x-amz-server-side-encryption-context",
    "x-amz-skip-destination-validation",
    # This is read only for objects that are encrypted with `aws:kms`.
    "x-amz-server-side-encryption-bucket-key-enabled",
    # These are read only for multipart objects.
    "x-amz-max-parts",
    "x-amz-part-number-marker",
    # Listing parts does not require the encryption key.
    *(f"ListParts x-amz-server-side-encryption-customer-{name}" for name in ("algorithm", "key", "key-md5")),
    # The HTTP server reads this header.
    "content-length",
    "",
}


class ModelRequest(NamedTuple):
    """A request for an operation."""

    operation: str
    method: str
    path: str
    query: dict[str, str]
    headers: dict[str, str]


class AccessRecordingDict(dict[str, str]):
    """A dict that records which keys are accessed."""

    def __init__(self, names: Mapping[str, str], seen: set[str]) -> None:
        super().__init__(names)
        self._seen = seen

    def get(self, name: str, default: Any = None) -> Any:
        self._seen.add(name)
        return super().get(name, default)

    def __getitem__(self, name: str) -> str:
        self._seen.add(name)
        return super().__getitem__(name)

    def __contains__(self, name: object) -> bool:
        self._seen.add(str(name))
        return super().__contains__(name)


def model() -> dict[str, Any]:
    if reason := clients_skip_reason():
        pytest.skip(reason)
    return json.loads(gzip.decompress(next(iter(MODELS)).read_bytes()))  # type: ignore[no-any-return]


def requests(model: dict[str, Any]) -> Iterator[tuple[ModelRequest, str]]:
    """Yields a minimal request for each operation, and one with each of its parameters and headers."""
    for name, operation in model["operations"].items():
        path, _, subresource = operation["http"]["requestUri"].partition("?")
        if name in ("ListDirectoryBuckets", "WriteGetObjectResponse"):
            continue  # These use separate endpoints.
        path = path.replace("{Bucket}", "bkt").replace("{Key+}", "k")
        query = dict(pair.partition("=")[::2] for pair in subresource.split("&") if pair)
        shape = model["shapes"][operation["input"]["shape"]] if "input" in operation else {}
        members = {key: member for key, member in shape.get("members", {}).items() if "location" in member}
        headers: dict[str, str] = {}
        for key in shape.get("required", []):
            if key in members and members[key]["location"] == "querystring":
                query[members[key]["locationName"]] = VALUES.get(members[key]["locationName"], "1")
            elif key in members and members[key]["location"] == "header":
                headers[members[key]["locationName"].lower()] = VALUES.get(members[key]["locationName"], "1")
        basic = ModelRequest(name, operation["http"]["method"], path, query, headers)
        yield basic, ""
        for member in members.values():
            other = member["locationName"]
            if member["location"] == "querystring":
                yield basic._replace(query={**query, other: VALUES.get(other, "1")}), other
            elif member["location"] == "header":
                yield basic._replace(headers={**headers, other.lower(): VALUES.get(other, "1")}), other.lower()


async def test_no_operation_or_parameter_is_silently_ignored(
    handler: S3Handler, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: set[str] = set()

    class WatchedCall(S3Request):
        def parse(self, address: S3Address) -> None:
            super().parse(address._replace(query=AccessRecordingDict(address.query, seen)))
            self.address = address
            self.headers = AccessRecordingDict(self.headers, seen)

    async def authenticate(*_: object) -> AuthenticatedUser:
        """Skips signature verification, which would access every header."""
        return AuthenticatedUser(USER, None)

    monkeypatch.setattr(S3Handler, "request_type", WatchedCall)
    monkeypatch.setattr(handler_module, "authenticate", authenticate)
    finished = Recorder(handler.protocol.pipeline).requests
    wrong: list[tuple[str, ...]] = []
    for wanted, extra in requests(model()):
        await prepare(handler._store.metadata)
        seen.clear()
        query = urlencode(wanted.query, quote_via=quote)
        body = BODIES.get(wanted.operation, "").encode()
        usual = {"host": "localhost", "authorization": "", "content-length": str(len(body))}
        headers = Headers([*(usual | wanted.headers).items()])
        target = f"{wanted.path}?{query}" if query else wanted.path
        response = await handler(Request(wanted.method, target, headers, b"", "1.1", "", BodyStream.from_bytes(body)))
        assert response.status != 500, (wanted, extra)
        is_refused = isinstance(response.body, bytes) and any(code in response.body for code in REFUSED)
        served = finished[-1].operation.name
        known = seen | IGNORABLE_PARAMETERS
        if served not in (UNKNOWN, wanted.operation, OPERATION_ALIASES.get(wanted.operation)):
            wrong.append((wanted.operation, f"becomes {served}"))
        elif served != UNKNOWN and not is_refused and not known & {extra, f"{wanted.operation} {extra}"}:
            wrong.append((wanted.operation, f"passes over {extra}"))
    assert not wrong, "\n".join(map(str, wrong))


async def prepare(metadata: Metadata) -> None:
    """Creates the bucket, object and upload that the requests refer to, if missing."""
    version = Version(modified_ms=0, owner="root", size=1, etag="x", content=InlineData(b"x"))
    commands: tuple[Command[Any], ...] = (
        CreateBucket(bucket="bkt", owner="root", created_ms=0, object_lock=True),
        PutObject(bucket="bkt", key="k", version=version),
        BeginUpload(bucket="bkt", upload=Upload(id=bytes(16), key="k", started_ms=0, template=version)),
    )
    for command in commands:
        with suppress(S3Error):
            await metadata.propose(command)
