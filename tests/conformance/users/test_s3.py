"""S3, IAM and STS with users, through botocore, which implements boto3's clients."""

import json
import re
from base64 import b64encode
from collections.abc import Callable
from hashlib import md5
from typing import Any

import botocore.session
import pytest
import urllib3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from services.objects.access.actions import REQUIRED_GRANTS
from services.objects.api.s3.operation import ResourceLevel
from services.objects.api.s3.operations import OPERATIONS
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.conformance.users.conftest import AddUser

WAIT_S = 120
Connect = Callable[..., Any]


@pytest.fixture(scope="module")
def connect(users_env: dict[str, str]) -> Connect:
    """Returns a client factory. Its client has the root key by default, and otherwise waits until its key is valid."""
    session = botocore.session.Session()

    def create(service: str, *key: str, signature: str = "s3v4", url: str = "") -> Any:
        key_id, secret, token = (*(key or (users_env["AWS_ACCESS_KEY_ID"], users_env["AWS_SECRET_ACCESS_KEY"])), None)[
            :3
        ]
        client = session.create_client(
            service,
            endpoint_url=url or users_env["AWS_ENDPOINT_URL"],
            region_name="us-east-1",
            aws_access_key_id=key_id,
            aws_secret_access_key=secret,
            aws_session_token=token,
            config=Config(signature_version=signature if service == "s3" else "v4", retries={"max_attempts": 10}),
        )
        if service == "s3":
            wait_for("the key is valid", lambda: not error_of(client.list_buckets), WAIT_S)
        return client

    return create


def error_of(call: Callable[..., object], **arguments: object) -> str:
    try:
        call(**arguments)
    except ClientError as error:
        return str(error.response["Error"]["Code"])
    return ""


def key_of(fields: dict[str, str]) -> tuple[str, str]:
    return fields["access_key_id"], fields["secret_access_key"]


def session_of(response: dict[str, Any]) -> list[str]:
    return [response["Credentials"][name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")]


def policy(effect: str, action: str, resource: str, **more: object) -> str:
    return json.dumps(
        {"Statement": [{"Effect": effect, "Action": action, "Resource": f"arn:aws:s3:::{resource}", **more}]}
    )


def test_every_operation_denies_clients_without_grants(
    connect: Connect, add_user: AddUser, users_env: dict[str, str]
) -> None:
    root = connect("s3")
    key = key_of(add_user("s3-none"))
    connect("s3", *key)
    root.create_bucket(Bucket="closed")
    root.put_object(Bucket="closed", Key="k", Body=b"secret")
    form = b'--b\r\nContent-Disposition: form-data; name="%b"\r\n\r\nk\r\n'
    bodies = {
        "DeleteObjects": b"<Delete><Object><Key>k</Key></Object></Delete>",
        "PostObject": form % b"key" + form % b"file" + b"--b--\r\n",
        "DeleteObject": b"",
        "PutObjectTagging": b"<Tagging><TagSet/></Tagging>",
        "ManageUsers": b"Action=ListUsers",
        "CreateBucket": b"",
        "PutObjectRetention": b"<Retention/>",
        "PutObjectLegalHold": b"<LegalHold><Status>ON</Status></LegalHold>",
        "UploadPart": b"",
        "UploadPartCopy": b"",
        "CompleteMultipartUpload": b"",
        "ListTagsForResource": b"",
        "TagResource": b"<TagResourceRequest><Tags/></TagResourceRequest>",
        "UntagResource": b"",
    }
    for operation in OPERATIONS:
        if operation.method == "OPTIONS":
            continue  # CORS preflights have no credentials.
        assert operation.action in REQUIRED_GRANTS or operation.name in bodies, f"{operation.name} has no permission"
        path = {ResourceLevel.SERVICE: "/", ResourceLevel.BUCKET: "/closed", ResourceLevel.OBJECT: "/closed/k"}
        path[ResourceLevel.CONTROL] = "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Aclosed"
        query = f"?{operation.subresource}" if operation.subresource else ""
        url = users_env["AWS_ENDPOINT_URL"] + path[operation.level] + query
        body = bodies.get(operation.name, b"")
        for is_signed in (False, True):
            headers = {"content-md5": b64encode(md5(body, usedforsecurity=False).digest()).decode()}
            headers |= {"x-amz-account-id": "000000000000"} if operation.level is ResourceLevel.CONTROL else {}
            headers |= {"x-amz-copy-source": "closed/k"} if operation.has_source else {}
            headers |= {"content-type": "multipart/form-data; boundary=b"} if operation.name == "PostObject" else {}
            request = AWSRequest(operation.method, url, headers, body)
            if is_signed:
                S3SigV4Auth(Credentials(*key), "s3", "us-east-1").add_auth(request)
            response = urllib3.request(operation.method, url, headers=dict(request.headers), body=body, timeout=WAIT_S)
            if operation.name == "ListBuckets" and is_signed:
                assert (response.status, "closed" in response.data.decode()) == (200, False)
            elif operation.name == "DeleteObjects":
                assert re.findall("<Code>(.*?)</Code>", response.data.decode()) == ["AccessDenied"]
            else:
                assert response.status == 403, operation.name
                assert operation.method == "HEAD" or "AccessDenied" in response.data.decode(), operation.name
    assert root.get_object(Bucket="closed", Key="k")["Body"].read() == b"secret"


def test_grants_with_policies_and_acls(connect: Connect, add_user: AddUser) -> None:
    root = connect("s3")
    root.create_bucket(Bucket="team")
    for name in ("ann/a", "ann/denied", "bob/a", "bob/shared"):
        root.put_object(Bucket="team", Key=name, Body=b"x")
    grants = "objects read,write --prefix team/ann/", "objects * --name team/ann/denied --deny"
    ann = connect("s3", *key_of(add_user("s3-ann", *grants)))
    ann.put_object(Bucket="team", Key="ann/b/c", Body=b"y")
    assert [each["Name"] for each in ann.list_buckets()["Buckets"]] == ["team"]
    assert ann.list_objects_v2(Bucket="team", Prefix="ann/b/")["KeyCount"] == 1
    ann.copy_object(Bucket="team", Key="ann/copy", CopySource="team/ann/a")
    assert {
        error_of(ann.list_objects_v2, Bucket="team"),
        error_of(ann.get_object, Bucket="team", Key="bob/a"),
        error_of(ann.copy_object, Bucket="team", Key="ann/copy", CopySource="team/bob/a"),
        error_of(ann.put_object, Bucket="team", Key="ann/public", ACL="public-read"),
        error_of(ann.put_object_acl, Bucket="team", Key="ann/b/c", ACL="public-read"),
        error_of(ann.create_bucket, Bucket="other"),
    } == {"AccessDenied"}
    deleted = ann.delete_objects(Bucket="team", Delete={"Objects": [{"Key": "ann/copy"}, {"Key": "bob/a"}]})
    assert (deleted["Deleted"][0]["Key"], deleted["Errors"][0]["Key"]) == ("ann/copy", "bob/a")
    user_id = connect("iam").get_user(UserName="s3-ann")["User"]["UserId"]
    for name, expected in ("bob/shared", ""), ("ann/denied", "AccessDenied"):
        root.put_object_acl(Bucket="team", Key=name, GrantRead=f"id={user_id}")
        assert error_of(ann.get_object, Bucket="team", Key=name) == expected
    denial = policy("Deny", "s3:GetObject", "team/ann/a", Principal={"AWS": "arn:aws:iam::000000000000:user/s3-ann"})
    root.put_bucket_policy(Bucket="team", Policy=denial)
    assert error_of(ann.get_object, Bucket="team", Key="ann/a") == "AccessDenied"


def test_sessions_and_presigned_requests(connect: Connect, add_user: AddUser, users_cluster: OrreryCluster) -> None:
    connect("s3").create_bucket(Bucket="sessions")
    key = key_of(add_user("s3-bob", "objects read,write --prefix sessions/bob/"))
    connect("s3", *key)
    sts = connect("sts", *key)
    session = session_of(sts.get_session_token())
    for signature in ("s3v4", "s3"):
        s3 = connect("s3", *session, signature=signature)
        for name, statuses in ("bob/a", (204, 200)), ("ann/a", (403, 403)):
            post = s3.generate_presigned_post("sessions", name)
            posted = urllib3.request(
                "POST", post["url"], fields={**post["fields"], "file": ("f", b"x")}, timeout=WAIT_S
            )
            url = s3.generate_presigned_url("get_object", {"Bucket": "sessions", "Key": name})
            assert (posted.status, urllib3.request("GET", url, timeout=WAIT_S).status) == statuses
    role = {"RoleArn": "arn:aws:iam::000000000000:role/reader", "RoleSessionName": "test"}
    assert error_of(sts.assume_role, **role) == "AccessDenied"
    assumed = session_of(connect("sts").assume_role(**role))
    for credentials in assumed, session_of(connect("sts", *assumed).get_session_token()):
        reader = connect("s3", *credentials)
        assert reader.get_object(Bucket="sessions", Key="bob/a")["Body"].read() == b"x"
        assert error_of(reader.put_object, Bucket="sessions", Key="bob/a") == "AccessDenied"
    assert error_of(connect("iam", *assumed).list_users) == "AccessDenied"
    users_cluster.command("users", "keys", "remove", "s3-bob", key[0])
    wait_for("the session ends", lambda: error_of(s3.list_buckets) == "InvalidAccessKeyId", WAIT_S)


def test_iam_user_policies(connect: Connect) -> None:
    root = connect("s3")
    iam = connect("iam")
    root.create_bucket(Bucket="reports")
    iam.create_user(UserName="s3-app")
    name = {"UserName": "s3-app", "PolicyName": "p"}
    document = policy("Allow", "s3:Put*", "reports/*")
    assert error_of(iam.put_user_policy, **name, PolicyDocument="{}") == "MalformedPolicyDocument"
    iam.put_user_policy(**name, PolicyDocument=document)
    assert iam.list_user_policies(UserName="s3-app")["PolicyNames"] == ["p"]
    assert iam.get_user_policy(**name)["PolicyDocument"] == json.loads(document)
    key = iam.create_access_key(UserName="s3-app")["AccessKey"]
    app = connect("s3", key["AccessKeyId"], key["SecretAccessKey"])
    app.put_object(Bucket="reports", Key="a")
    assert error_of(app.get_object, Bucket="reports", Key="a") == "AccessDenied"
    iam.delete_user_policy(**name)
    wait_for(
        "the policy is gone", lambda: error_of(app.put_object, Bucket="reports", Key="a") == "AccessDenied", WAIT_S
    )


def test_root_secret_is_not_a_default(users_env: dict[str, str]) -> None:
    for secret in ("", "orrery"):
        request = AWSRequest("GET", f"{users_env['AWS_ENDPOINT_URL']}/")
        S3SigV4Auth(Credentials("orrery", secret), "s3", "us-east-1").add_auth(request)
        assert urllib3.request("GET", request.url, headers=dict(request.headers), timeout=WAIT_S).status == 403


def test_session_credentials_work_on_the_sqs_port(connect: Connect, users_env: dict[str, str]) -> None:
    role = {"RoleArn": "arn:aws:iam::000000000000:role/reader", "RoleSessionName": "test"}
    url = users_env["AWS_ENDPOINT_URL_SQS"]
    assumed = session_of(connect("sts", url=url).assume_role(**role))
    assert connect("s3", *assumed).list_buckets()["Owner"]["ID"] == "role/reader"
    sqs = connect("sqs", *session_of(connect("sts").assume_role(**role)), url=url)
    assert error_of(sqs.list_queues) == ""
    assert error_of(sqs.create_queue, QueueName="s3-session").startswith("AccessDenied")
