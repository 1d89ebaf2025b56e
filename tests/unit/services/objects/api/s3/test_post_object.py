import hmac
import json
from base64 import b64encode
from collections.abc import Sequence

import pytest

from net.s3.signature import ALGORITHM, CredentialScope, sign, signing_key
from services.objects.api.s3.handler import S3Handler
from services.objects.api.s3.users import FORM_BYTES_MAX
from tests.unit.cluster.pipeline.standalone import Recorder
from tests.unit.services.objects.api.s3.client import ANN_KEY, Reply, S3Client

CONDITIONS = [{"bucket": "anns"}, ["starts-with", "$key", "up/"], {"acl": "private"}, ["content-length-range", 2, 9]]


async def post(
    client: S3Client, fields: dict[str, str], data: bytes = b"hello", target: str = "/anns", **headers: str
) -> Reply:
    body = b"".join(
        f'--edge\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'.encode()
        for name, value in fields.items()
    )
    body += (
        b'--edge\r\nContent-Disposition: form-data; name="file"; filename="a b.txt"\r\n\r\n'
        + data
        + b"\r\n--edge--\r\n"
    )
    return await client("POST", target, body, content_type="multipart/form-data; boundary=edge", **headers)


def signed(
    *, version: int, key: str = "up/${filename}", time: str = "", conditions: Sequence[object] = CONDITIONS
) -> dict[str, str]:
    scope = CredentialScope("20300101", "us-east-1", "s3")
    own = [["starts-with", f"${name}", ""] for name in ("x-amz-credential", "x-amz-algorithm", "x-amz-date")]
    document = {"expiration": "2999-01-01T00:00:00Z", "conditions": [*conditions, *own]}
    policy = b64encode(json.dumps(document).encode()).decode()
    fields = {"key": key, "acl": "private", "policy": policy}
    if version == 2:
        signature = b64encode(hmac.digest(ANN_KEY.secret.encode(), policy.encode(), "sha1")).decode()
        return fields | {"AWSAccessKeyId": ANN_KEY.id, "signature": signature}
    credential = {"x-amz-credential": f"{ANN_KEY.id}/{scope}", "x-amz-algorithm": ALGORITHM}
    if time:
        credential["x-amz-date"] = time
    return fields | credential | {"x-amz-signature": sign(signing_key(ANN_KEY.secret, scope), policy)}


@pytest.fixture(autouse=True)
async def _bucket(ann: S3Client) -> None:
    await ann("PUT", "/anns")


@pytest.mark.parametrize("version", [2, 4])
async def test_a_signed_form_uploads(ann: S3Client, nobody: S3Client, version: int) -> None:
    assert (await post(nobody, signed(version=version))).status == 204
    assert (await ann("GET", "/anns/up/a%20b.txt")).body == b"hello"


async def test_form_must_satisfy_its_policy(nobody: S3Client) -> None:
    form = signed(version=2)
    assert (await post(nobody, form | {"key": "elsewhere"})).code == "AccessDenied"
    assert (await post(nobody, form | {"signature": "x"})).code == "SignatureDoesNotMatch"
    assert (await post(nobody, form | {"AWSAccessKeyId": "x"})).code == "InvalidAccessKeyId"
    assert (await post(nobody, form, b"x")).code == "EntityTooSmall"
    assert (await post(nobody, form, b"x" * 100_000)).code == "EntityTooLarge"
    assert (await post(nobody, {"acl": "private"})).code == "InvalidArgument"
    assert (await post(nobody, {"key": "a"})).code == "AccessDenied"


async def test_form_fields_control_response_and_metadata(ann: S3Client, nobody: S3Client) -> None:
    await ann("PUT", "/anns?acl", x_amz_acl="public-read-write")
    tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
    fields = {
        "key": "a",
        "Content-Type": "text/plain",
        "x-amz-meta-who": "me",
        "x-amz-meta-price": "€",
        "tagging": tags,
    }
    told = await post(nobody, fields | {"success_action_status": "201"})
    assert (told.status, told.xml("PostResponse").child_text("Key")) == (201, "a")
    assert b"xmlns" not in told.body
    redirected = await post(nobody, fields | {"success_action_redirect": "http://example.com/done"})
    assert redirected.status == 303
    assert redirected.headers["location"].startswith("http://example.com/done?bucket=anns&key=a&etag=%22")
    kept = (await ann("GET", "/anns/a")).headers
    assert kept["x-amz-meta-price"] == "=?UTF-8?B?4oKs?="
    assert (kept["content-type"], kept["x-amz-meta-who"], kept["x-amz-tagging-count"]) == ("text/plain", "me", "1")


async def test_the_key_is_limited_after_the_file_name_is_substituted(nobody: S3Client) -> None:
    assert (await post(nobody, signed(version=4, key="up/" + "${filename}" * 146))).code == "KeyTooLongError"
    assert (await post(nobody, signed(version=4, key="up/" + "${filename}" * 145))).status == 204


async def test_the_response_has_cors_headers(ann: S3Client, nobody: S3Client) -> None:
    rule = "<AllowedOrigin>http://app.test</AllowedOrigin><AllowedMethod>POST</AllowedMethod>"
    await ann("PUT", "/anns?cors", f"<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>".encode())
    for data, status in (b"hello", 204), (b"x", 400):
        reply = await post(nobody, signed(version=4), data, origin="http://app.test")
        assert (reply.status, reply.headers.get("access-control-allow-origin")) == (status, "http://app.test")
    other = await post(nobody, signed(version=4), origin="http://other.test")
    assert "access-control-allow-origin" not in other.headers


async def test_a_virtual_hosted_form_may_be_larger_than_an_iam_request(ann: S3Client, nobody: S3Client) -> None:
    data = b"x" * (FORM_BYTES_MAX + 1)
    assert (await post(nobody, {"key": "a"}, data, "/", host="anns.localhost")).code == "AccessDenied"
    await ann("PUT", "/anns?acl", x_amz_acl="public-read-write")
    assert (await post(nobody, {"key": "a"}, data, "/", host="anns.localhost")).status == 204
    assert (await ann("GET", "/anns/a")).body == data


async def test_a_session_token_in_the_policy_stays_out_of_the_request_log(handler: S3Handler, nobody: S3Client) -> None:
    recorder = Recorder(handler.protocol.pipeline)
    reply = await post(nobody, signed(version=4, conditions=[{"X-Amz-Security-Token": "session-secret"}]))
    assert b'"$x-amz-security-token", "session-secret"]' in reply.body
    assert recorder.requests[0].message.endswith('Policy Condition failed: ["eq", "$x-amz-security-token"')
