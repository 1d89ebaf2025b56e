"""The AWS IAM operations for users and access keys, served on the S3 port:

    aws iam create-user --user-name ann
    aws iam create-access-key --user-name ann

Only the root user may call them. The tag `email` gives a user an email address that ACLs can refer to.
"""

import dataclasses
from base64 import b32encode, b64encode
from collections.abc import Awaitable, Callable
from hashlib import sha256
from urllib.parse import parse_qsl

from msgspec.structs import replace

from cluster.aws.protocols import AwsError, AwsProtocol
from net.http import BodyStream
from net.s3.xml_documents import NAMESPACE
from services.objects.api.s3.authentication import signing_name
from services.objects.api.s3.iam_elements import user_elements
from services.objects.api.s3.operation import ENVELOPE, ResourceLevel, S3Operation, S3Request, S3Response
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.cluster import (
    DeleteAccessKey,
    DeleteUser,
    ListAccessKeys,
    ListUsers,
    PutAccessKey,
    PutUser,
)
from services.objects.records import AccessKey, User
from services.objects.times import format_iso_time
from services.objects.xml_documents import Content

FORM_BYTES_MAX = 64 * 1024
ACTIONS = (
    "CreateUser", "GetUser", "DeleteUser", "ListUsers", "CreateAccessKey", "DeleteAccessKey", "ListAccessKeys",
    "PutUserPolicy", "GetUserPolicy", "DeleteUserPolicy", "ListUserPolicies", "ImportUsers",
)  # fmt: skip
"""The supported actions. The last five need the user store."""
IAM_ENVELOPE = dataclasses.replace(ENVELOPE, protocol=AwsProtocol.QUERY, namespace=NAMESPACE)
_DIGEST = "x-amz-content-sha256"


def has_action_in_query(call: S3Request) -> bool:
    """Returns whether a request to `/` is signed for IAM or STS, and has its action in the query."""
    return "Action" in call.query and call.method in ("GET", "POST") and is_signed_for_iam_or_sts(call)


def is_signed_for_iam_or_sts(call: S3Request) -> bool:
    """Returns whether the signature that will be verified has the service name of IAM or STS."""
    return signing_name(call.query, call.headers) in ("iam", "sts")


async def add_body_digest(call: S3Request) -> None:
    """Reads the body of an IAM or STS request and adds its digest header, which clients sign but do not send.

    The body is then both buffered and readable as a stream. Raises S3Error.
    """
    if _DIGEST in call.headers:
        return
    buffer = memoryview(bytearray(FORM_BYTES_MAX + 1))
    size = await call.http.stream.read_into(buffer)
    form = bytes(buffer[:size])
    if len(form) > FORM_BYTES_MAX:
        raise S3Error(ErrorCode.ENTITY_TOO_LARGE)
    call.headers[_DIGEST] = sha256(form).hexdigest()
    call.http = replace(call.http, body=form, stream=BodyStream.from_bytes(form))


async def _read_form(call: S3Request) -> dict[str, str]:
    """Returns the parameters of an IAM or STS request. Raises S3Error."""
    body = await call.read_document()
    form = dict(parse_qsl(body.decode(errors="replace"), keep_blank_values=True))
    return {**form, **call.query} if has_action_in_query(call) else form


async def _manage_users(call: S3Request) -> S3Response:
    if call.requester is None or not call.requester.is_root:
        call.deny(f"{call.operation.span_name} needs the root user")
        raise AwsError("AccessDenied", "Only the root user can manage users.", 403)
    form: dict[str, str] = call.decoded
    action = form.get("Action", "")
    result = await _run_action(call, action, form)
    response = IAM_ENVELOPE.query_response(action, result, call.request_id)
    return S3Response(200, {"content-type": response.content_type}, response.body)


async def _run_action(call: S3Request, action: str, form: dict[str, str]) -> Content:
    if call.store.users is not None:
        from services.objects.api.s3.shared_iam import run_shared_action  # Most clusters have no user store.

        result = await run_shared_action(call, call.store.users, form)
        if result is not None:
            return result
        if "UserPolic" in action:  # The actions `*UserPolicy` and `ListUserPolicies`.
            await _find_user(call, form)  # NoSuchEntity takes precedence over InvalidAction.
    if action not in _HANDLERS:
        raise AwsError("InvalidAction", f"The action {action!r} is not supported.")
    return await _HANDLERS[action](call, form)


async def _find_user(call: S3Request, form: dict[str, str]) -> User:
    name = form.get("UserName", "")
    for user in await call.store.metadata.query(ListUsers()):
        if user.id == name:
            return user
    raise AwsError("NoSuchEntity", f"The user with name {name} cannot be found.", 404)


async def _create_user(call: S3Request, form: dict[str, str]) -> Content:
    name = form.get("UserName", "")
    has_valid_characters = name.isascii() and name.replace("-", "").replace("_", "").isalnum()
    if not has_valid_characters or len(name) > 64:
        raise AwsError("ValidationError", "A user name must consist of up to 64 letters, digits, - and _.", 400)
    users = await call.store.metadata.query(ListUsers())
    if any(user.id == name for user in users):
        raise AwsError("EntityAlreadyExists", f"User with name {name} already exists.", 409)
    tags = {}
    for parameter, tag_name in form.items():
        if parameter.startswith("Tags.") and parameter.endswith("Key"):
            value_parameter = parameter.removesuffix("Key") + "Value"
            tags[tag_name] = form.get(value_parameter, "")
    user = User(id=name, name=name, email=tags.get("email", ""))
    await call.store.metadata.propose(PutUser(user=user))
    return [("User", user_elements(user.id, user.id))]


async def _get_user(call: S3Request, form: dict[str, str]) -> Content:
    user = await _find_user(call, {"UserName": call.owner, **form})
    return [("User", user_elements(user.id, user.id))]


async def _access_keys_of(call: S3Request, user: User) -> list[AccessKey]:
    all_keys = await call.store.metadata.query(ListAccessKeys())
    return [key for key in all_keys if key.user == user.id]


async def _delete_user(call: S3Request, form: dict[str, str]) -> Content:
    user = await _find_user(call, form)
    if user.is_root or await _access_keys_of(call, user):
        raise AwsError("DeleteConflict", "Cannot delete entity, must delete access keys first.", 409)
    await call.store.metadata.propose(DeleteUser(id=user.id))
    return []


async def _list_users(call: S3Request, _form: dict[str, str]) -> Content:
    users = await call.store.metadata.query(ListUsers())
    members = [("member", user_elements(user.id, user.id)) for user in users]
    return [("Users", members), ("IsTruncated", False)]


async def _create_access_key(call: S3Request, form: dict[str, str]) -> Content:
    user = await _find_user(call, form)
    random = call.store.random
    key = AccessKey(
        id=f"AKIA{b32encode(random.bytes(10)).decode()}",
        secret=b64encode(random.bytes(30)).decode(),
        user=user.id,
        created_ms=call.store.now_ms(),
    )
    await call.store.metadata.propose(PutAccessKey(key=key))
    return [("AccessKey", [*_access_key_elements(key), ("SecretAccessKey", key.secret)])]


async def _delete_access_key(call: S3Request, form: dict[str, str]) -> Content:
    key_id = form.get("AccessKeyId", "")
    user = await _find_user(call, form)
    keys = await _access_keys_of(call, user)
    if not any(key.id == key_id for key in keys):
        raise AwsError("NoSuchEntity", f"The Access Key with id {key_id} cannot be found.", 404)
    await call.store.metadata.propose(DeleteAccessKey(id=key_id))
    return []


async def _list_access_keys(call: S3Request, form: dict[str, str]) -> Content:
    user = await _find_user(call, form)
    keys = await _access_keys_of(call, user)
    return [("AccessKeyMetadata", [("member", _access_key_elements(key)) for key in keys]), ("IsTruncated", False)]


def _access_key_elements(key: AccessKey) -> list[tuple[str, Content]]:
    return [
        ("UserName", key.user),
        ("AccessKeyId", key.id),
        ("Status", "Active"),
        ("CreateDate", format_iso_time(key.created_ms)),
    ]


_HANDLERS: dict[str, Callable[[S3Request, dict[str, str]], Awaitable[Content]]] = {
    "CreateUser": _create_user,
    "GetUser": _get_user,
    "DeleteUser": _delete_user,
    "ListUsers": _list_users,
    "CreateAccessKey": _create_access_key,
    "DeleteAccessKey": _delete_access_key,
    "ListAccessKeys": _list_access_keys,
}

MANAGE_USERS = S3Operation("ManageUsers", "POST", ResourceLevel.SERVICE, "", _manage_users, decode=_read_form)
"""The route of all IAM and STS actions. The request pipeline knows each action by its own name."""
OPERATIONS = (MANAGE_USERS,)
