"""S3's requests as the pipeline sees them."""

import json

import pytest
from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from cluster.pipeline import ClientRequest, Interceptor
from net.http import BodyStream, Headers, Request
from services.objects.api.s3.handler import S3Handler
from services.objects.records import AccessKey
from tests.unit.cluster.pipeline.standalone import Recorder
from tests.unit.services.objects.api.s3.client import KEY, S3Client
from tests.unit.services.objects.api.s3.test_grants import FORM

DELETIONS = b"<Delete><Object><Key>a</Key></Object><Object><Key>b</Key></Object></Delete>"


class Events(Interceptor):
    """Keeps the resources of each request at its admission, and the details of denials."""

    def __init__(self, handler: S3Handler) -> None:
        self.admitted: list[list[object]] = []
        self.denials: list[str] = []
        handler.protocol.pipeline.install(self)

    def on_admission(self, request: ClientRequest, subject: object) -> None:
        self.admitted.append(list(request.resources))

    def on_denial(self, request: ClientRequest, detail: str) -> None:
        self.denials.append(detail)


@pytest.fixture
def recorder(handler: S3Handler, s3: S3Client) -> Recorder:
    return Recorder(handler.protocol.pipeline)


async def test_all_resources_are_known_at_admission(handler: S3Handler, s3: S3Client, recorder: Recorder) -> None:
    events = Events(handler)
    await s3("PUT", "/bkt/a", b"value")
    await s3("PUT", "/bkt/b", x_amz_copy_source="/bkt/a")
    await s3("GET", "/bkt?list-type=2")
    await s3("POST", "/bkt?delete", DELETIONS)
    await s3("POST", "/bkt", FORM, content_type="multipart/form-data; boundary=b")
    assert recorder.summary() == [
        ("PutObject", ["bkt/a"], "ok", ""),
        ("CopyObject", ["bkt/b", "bkt/a"], "ok", ""),
        ("ListObjectsV2", ["bkt"], "ok", ""),
        ("DeleteObjects", ["bkt/a", "bkt/b"], "ok", ""),
        ("PostObject", ["bkt/secret"], "ok", ""),
    ]
    assert events.admitted == [resources for _, resources, _, _ in recorder.summary()]
    assert [each.operation.is_write for each in recorder.requests] == [True, True, False, True, True]
    assert recorder.requests[0].operation.span_name == "S3.PutObject"


async def test_failures(handler: S3Handler, s3: S3Client, ann: S3Client, recorder: Recorder) -> None:
    events = Events(handler)
    await S3Client(handler, AccessKey(id=KEY.id, secret="wrong", user="root", created_ms=0))("GET", "/bkt/a")
    await ann("PUT", "/bkt/a")
    await ann("POST", "/bkt?delete", DELETIONS)
    await s3("GET", "/bkt/a")
    await s3("GET", "/bkt/a?torrent")
    await S3Client(handler, None)("GET", "/bkt/%ff")
    assert recorder.summary() == [
        ("GetObject", ["bkt/a"], "denied", "SignatureDoesNotMatch"),
        ("PutObject", ["bkt/a"], "denied", "AccessDenied"),
        ("DeleteObjects", ["bkt/a", "bkt/b"], "partial", "AccessDenied"),
        ("GetObject", ["bkt/a"], "rejected", "NoSuchKey"),
        ("unknown", ["bkt/a", "GET /bkt/a"], "rejected", "NotImplemented"),
        ("unknown", ["GET /bkt/%ff"], "rejected", "InvalidURI"),
    ]
    assert [each.user for each in recorder.requests[:3]] == ["", "ann", "ann"]
    assert events.denials == ["PutObject bkt/a", "DeleteObject bkt/a", "DeleteObject bkt/b"]


async def test_a_denial_names_the_denied_action_and_resource(s3: S3Client, ann: S3Client, recorder: Recorder) -> None:
    actions = ["s3:GetObject", "s3:PutObject"]
    statement = {"Effect": "Allow", "Principal": "*", "Action": actions, "Resource": "arn:aws:s3:::bkt/public*"}
    denial = {**statement, "Effect": "Deny", "Resource": "arn:aws:s3:::bkt/public-locked"}
    await s3("PUT", "/bkt?policy", json.dumps({"Version": "2012-10-17", "Statement": [statement, denial]}).encode())
    await s3("PUT", "/bkt/private", b"value")
    await ann("PUT", "/bkt/public", x_amz_copy_source="/bkt/private")
    await ann("GET", "/bkt/public")  # It does not exist.
    await ann("GET", "/bkt/other")
    await ann("PUT", "/bkt/public-locked")
    await ann("GET", "/bkt?prefix=pub/")
    assert [each.denial for each in recorder.requests[2:]] == [
        "GetObject bkt/private",
        "ListBucket bkt",
        "GetObject bkt/other",
        "PutObject bkt/public-locked (denied by a policy)",
        "ListBucket bkt/pub/*",
    ]


@pytest.mark.parametrize(("service", "protocol"), [("sns", "s3"), ("iam", "iam"), ("sts", "sts")])
async def test_an_unknown_action_with_an_invalid_signature(
    handler: S3Handler, recorder: Recorder, service: str, protocol: str
) -> None:
    authorization = f"AWS4-HMAC-SHA256 Credential=key/20260101/us-east-1/{service}/aws4_request"
    headers = Headers([("authorization", authorization), ("x-amz-date", "20260101T000000Z")])
    await handler(Request("POST", "/", headers, b"", "1.1", stream=BodyStream.from_bytes(b"Action=ListTopics")))
    assert recorder.summary() == [("unknown", ["ListTopics"], "denied", "AuthorizationHeaderMalformed")]
    assert recorder.requests[0].operation.protocol.name == protocol


async def test_deleting_a_lifecycle_has_the_name_in_the_specification(s3: S3Client, recorder: Recorder) -> None:
    await s3("DELETE", "/bkt?lifecycle")
    assert recorder.summary() == [("DeleteBucketLifecycle", ["bkt"], "ok", "")]


async def test_iam_and_sts_have_their_own_protocols(s3: S3Client, ann: S3Client, recorder: Recorder) -> None:
    await s3("POST", "/", b"Action=CreateUser&UserName=eve")
    await ann("POST", "/", b"Action=ListUsers")
    await s3("POST", "/", b"Action=Invented")
    await ann("POST", "/", b"Action=GetCallerIdentity")
    assert recorder.summary() == [
        ("CreateUser", ["eve"], "ok", ""),
        ("ListUsers", [], "denied", "AccessDenied"),
        ("unknown", ["Invented", "POST /"], "rejected", "InvalidAction"),
        ("GetCallerIdentity", [], "ok", ""),
    ]
    assert [each.operation.protocol.name for each in recorder.requests] == ["iam", "iam", "iam", "sts"]
    assert [each.user for each in recorder.requests] == ["Root", "ann", "Root", "ann"]


async def test_a_presigned_url_may_name_a_copy_source(handler: S3Handler, s3: S3Client, recorder: Recorder) -> None:
    await s3("PUT", "/bkt/a", b"value")
    request = AWSRequest("PUT", "http://localhost/bkt/b?x-amz-copy-source=bkt%2Fa")
    S3SigV4QueryAuth(Credentials(KEY.id, KEY.secret), "s3", "us-east-1").add_auth(request)
    await S3Client(handler, None)("PUT", request.url.removeprefix("http://localhost"))
    assert recorder.summary()[-1] == ("CopyObject", ["bkt/b", "bkt/a"], "ok", "")
    assert (await s3("GET", "/bkt/b")).body == b"value"
