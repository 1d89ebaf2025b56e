from urllib.parse import urlencode

from services.objects.api.s3.handler import S3Handler
from services.objects.api.s3.users import FORM_BYTES_MAX
from services.objects.records import AccessKey
from services.objects.xml_documents import Element
from tests.unit.services.objects.api.s3.client import S3Client


async def call_iam(s3: S3Client, action: str, **form: str) -> Element:
    reply = await s3("POST", "/", urlencode({"Action": action, **form}).encode())
    if reply.status == 200:
        result = reply.xml(f"{action}Response").find(f"{action}Result")
    else:
        result = reply.xml("ErrorResponse").find("Error")
    assert result is not None
    return result


async def test_access_key_works_until_deleted(handler: S3Handler, s3: S3Client) -> None:
    await call_iam(s3, "CreateUser", UserName="eve", **{"Tags.member.1.Key": "email", "Tags.member.1.Value": "e@x.org"})
    made = (await call_iam(s3, "CreateAccessKey", UserName="eve")).children[0]
    key_id = made.child_text("AccessKeyId")
    secret = made.child_text("SecretAccessKey")
    assert key_id is not None
    assert secret is not None
    eve = S3Client(handler, AccessKey(id=key_id, secret=secret, user="eve", created_ms=0))
    assert (await eve("PUT", "/eves")).status == 200
    assert (await eve("GET", "/bkt")).code == "AccessDenied"
    assert (await call_iam(eve, "ListUsers")).child_text("Code") == "AccessDenied"
    grant = (await s3("PUT", "/bkt?ownershipControls", OWNERSHIP)).status
    assert grant == 200
    assert (await s3("PUT", "/bkt?acl", x_amz_grant_read='emailAddress="e@x.org"')).status == 200
    assert (await eve("GET", "/bkt")).status == 200

    listed = (await call_iam(s3, "ListAccessKeys", UserName="eve")).find("AccessKeyMetadata")
    assert listed is not None
    assert [each.child_text("AccessKeyId") for each in listed.children] == [key_id]
    assert (await call_iam(s3, "DeleteUser", UserName="eve")).child_text("Code") == "DeleteConflict"
    await call_iam(s3, "DeleteAccessKey", UserName="eve", AccessKeyId=key_id)
    assert (await eve("GET", "/eves")).code == "InvalidAccessKeyId"
    await call_iam(s3, "DeleteUser", UserName="eve")
    assert (await call_iam(s3, "GetUser", UserName="eve")).child_text("Code") == "NoSuchEntity"


OWNERSHIP = b"""<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule></OwnershipControls>"""


async def test_invalid_iam_requests_are_rejected(s3: S3Client, nobody: S3Client) -> None:
    assert (await call_iam(s3, "CreateUser", UserName="../x")).child_text("Code") == "ValidationError"
    assert (await call_iam(s3, "CreateUser", UserName="root")).child_text("Code") == "EntityAlreadyExists"
    assert (await call_iam(s3, "CreateRole")).child_text("Code") == "InvalidAction"
    assert (await call_iam(nobody, "ListUsers")).child_text("Code") == "AccessDenied"
    assert (await nobody("POST", "/", bytes(FORM_BYTES_MAX + 1))).code == "EntityTooLarge"
