"""Manages users and access keys through the AWS IAM operations.

Requests go to the S3 port, signed with the root user's key, because the gRPC port does not authenticate users.
"""

from collections.abc import Iterator, Mapping
from hashlib import sha256
from typing import TypeAlias
from urllib.parse import urlencode

from cluster.clients.objects import S3Client
from net.s3.xml_documents import Element
from plugin.errors import OperatorError

Rows: TypeAlias = "list[dict[str, str]]"
FORM = "application/x-www-form-urlencoded"


async def _call_iam(s3: S3Client, action: str, **parameters: str) -> Element:
    body = urlencode({"Action": action, "Version": "2010-05-08", **parameters}).encode()
    headers = {"content-type": FORM, "x-amz-content-sha256": sha256(body).hexdigest()}
    answer = (await s3("POST", headers=headers, body=body, service="iam")).document(f"{action}Response")
    return answer.find(f"{action}Result") or answer


def _iam_list_to_rows(found: Element | None, columns: Mapping[str, str]) -> Iterator[dict[str, str]]:
    if found is not None:
        for member in found.find_all("member"):
            yield {column: member.child_text(field) or "" for column, field in columns.items()}


_KEY = {"user": "UserName", "id": "AccessKeyId", "created": "CreateDate"}


async def _list_users(s3: S3Client, _: str) -> Rows:
    return list(_iam_list_to_rows((await _call_iam(s3, "ListUsers")).find("Users"), {"name": "UserName"}))


async def _add_user(s3: S3Client, name: str) -> Rows:
    await _call_iam(s3, "CreateUser", UserName=name)
    return [{"name": name}]


async def _delete_user(s3: S3Client, name: str) -> Rows:
    await _call_iam(s3, "DeleteUser", UserName=name)
    return []


async def _list_keys(s3: S3Client, _: str) -> Rows:
    rows: Rows = []
    for user in await _list_users(s3, ""):
        rows += _iam_list_to_rows(
            (await _call_iam(s3, "ListAccessKeys", UserName=user["name"])).find("AccessKeyMetadata"), _KEY
        )
    return rows


async def _create_access_key(s3: S3Client, user: str) -> Rows:
    """Creates an access key. This is the only time that its secret is returned."""
    key = (await _call_iam(s3, "CreateAccessKey", UserName=user)).find("AccessKey")
    fields = {"user": "UserName", "id": "AccessKeyId", "secret": "SecretAccessKey"}
    return [{name: (key.child_text(field) or "") if key else "" for name, field in fields.items()}]


async def _delete_key(s3: S3Client, key: str) -> Rows:
    for row in await _list_keys(s3, ""):
        if row["id"] == key:
            await _call_iam(s3, "DeleteAccessKey", UserName=row["user"], AccessKeyId=key)
            return []
    raise OperatorError(f"access key {key} does not exist")


async def import_iam_users(s3: S3Client) -> Rows:
    """Moves the object store's own users to the cluster's user store."""
    found = (await _call_iam(s3, "ImportUsers")).find("Users")
    return list(_iam_list_to_rows(found, {"name": "UserName", "result": "Result"}))


COMMANDS = {
    ("users", "list"): _list_users,
    ("users", "add"): _add_user,
    ("users", "delete"): _delete_user,
    ("keys", "list"): _list_keys,
    ("keys", "add"): _create_access_key,
    ("keys", "delete"): _delete_key,
}
