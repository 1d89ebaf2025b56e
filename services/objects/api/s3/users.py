"""The AWS IAM operations for users and access keys, served on the S3 port:

    aws iam create-user --user-name ann
    aws iam create-access-key --user-name ann

Only the root user may call them. The tag `email` gives a user an email address that ACLs can refer to.
"""

from base64 import b32encode, b64encode
from collections.abc import Awaitable, Callable
from hashlib import sha256
from urllib.parse import parse_qsl

from msgspec.structs import replace

from cluster.aws import sts
from cluster.aws.protocols import AwsError, query_response
from net.http import BodyStream, Headers, Request
from services.objects.access.shared_users import SharedUser
from services.objects.api.s3.operation import ResourceLevel, S3Operation, S3Request, S3Response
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
from services.objects.xml_documents import Content, render

FORM_BYTES_MAX = 64 * 1024
_DIGEST = "x-amz-content-sha256"


async def add_iam_body_digest(request: Request) -> Request:
    """Reads the body of an IAM request and adds its digest header, which IAM clients sign but do not send. Raises
    S3Error.
    """
    if request.method != "POST" or request.target != "/" or request.headers.get(_DIGEST) is not None:
        return request
    buffer = memoryview(bytearray(FORM_BYTES_MAX + 1))
    form = bytes(buffer[: await request.stream.read_into(buffer)])
    if len(form) > FORM_BYTES_MAX:
        raise S3Error(ErrorCode.ENTITY_TOO_LARGE)
    headers = Headers([*request.headers, (_DIGEST, sha256(form).hexdigest())])
    return replace(request, headers=headers, stream=BodyStream.from_bytes(form))


async def _handle_iam_request(call: S3Request) -> S3Response:
    form = dict(parse_qsl((await call.read_document()).decode(errors="replace"), keep_blank_values=True))
    action = form.get("Action", "")
    try:
        if action in sts.ACTIONS and call.user is not None:
            return _sts_response(call, call.user, form)
        if call.user is None or not call.user.is_root:
            call.audit_denial(f"IAM {action}")
            raise AwsError("AccessDenied", "Only the root user can manage users.", 403)
        result = await _run_action(call, action, form)
    except AwsError as refused:
        error = [("Type", "Sender"), ("Code", refused.code), ("Message", refused.message)]
        return _iam_response("ErrorResponse", [("Error", error), ("RequestId", call.request_id)], refused.status)
    metadata: Content = [("RequestId", call.request_id)]
    return _iam_response(f"{action}Response", [(f"{action}Result", result), ("ResponseMetadata", metadata)])


def _sts_response(call: S3Request, user: User, form: dict[str, str]) -> S3Response:
    access = call.store.users.access if call.store.users is not None else None
    root = access.root if access is not None and user.is_root else None
    principal = user.principal if isinstance(user, SharedUser) else root
    result = sts.sts_result(form, user.id if principal is None else principal.name, access, principal)
    response = query_response(form["Action"], result, call.request_id, sts.NAMESPACE)
    assert isinstance(response.body, bytes)
    return S3Response(200, {"content-type": "text/xml"}, response.body)


async def _run_action(call: S3Request, action: str, form: dict[str, str]) -> Content:
    if call.store.users is not None:
        from services.objects.api.s3.shared_iam import run_shared_action  # Most clusters have no user store.

        if (result := await run_shared_action(call, call.store.users, form)) is not None:
            return result
        if "UserPolic" in action:
            await _find_user(call, form)
    if action not in _ACTIONS:
        raise AwsError("InvalidAction", f"The action {action!r} is not supported.")
    return await _ACTIONS[action](call, form)


def _iam_response(root: str, content: Content, status: int = 200) -> S3Response:
    return S3Response(status, {"content-type": "text/xml"}, render(root, content))


async def _find_user(call: S3Request, form: dict[str, str]) -> User:
    name = form.get("UserName", "")
    for user in await call.store.metadata.query(ListUsers()):
        if user.id == name:
            return user
    raise AwsError("NoSuchEntity", f"The user with name {name} cannot be found.", 404)


def _user_elements(user: User) -> Content:
    return [("Path", "/"), ("UserName", user.id), ("UserId", user.id), ("Arn", f"arn:aws:iam:::user/{user.id}")]


async def _create_user(call: S3Request, form: dict[str, str]) -> Content:
    name = form.get("UserName", "")
    if not (name.isascii() and name.replace("-", "").replace("_", "").isalnum() and len(name) <= 64):
        raise AwsError("ValidationError", "A user name must consist of up to 64 letters, digits, - and _.", 400)
    if any(user.id == name for user in await call.store.metadata.query(ListUsers())):
        raise AwsError("EntityAlreadyExists", f"User with name {name} already exists.", 409)
    tags = {
        form[key]: form.get(f"{key[:-3]}Value", "") for key in form if key.startswith("Tags.") and key[-3:] == "Key"
    }
    user = User(id=name, name=name, email=tags.get("email", ""))
    await call.store.metadata.propose(PutUser(user=user))
    return [("User", _user_elements(user))]


async def _get_user(call: S3Request, form: dict[str, str]) -> Content:
    return [("User", _user_elements(await _find_user(call, form)))]


async def _delete_user(call: S3Request, form: dict[str, str]) -> Content:
    user = await _find_user(call, form)
    if user.is_root or any(key.user == user.id for key in await call.store.metadata.query(ListAccessKeys())):
        raise AwsError("DeleteConflict", "Cannot delete entity, must delete access keys first.", 409)
    await call.store.metadata.propose(DeleteUser(id=user.id))
    return []


async def _list_users(call: S3Request, _form: dict[str, str]) -> Content:
    users = [("member", _user_elements(user)) for user in await call.store.metadata.query(ListUsers())]
    return [("Users", users), ("IsTruncated", False)]


async def _create_access_key(call: S3Request, form: dict[str, str]) -> Content:
    user, random = await _find_user(call, form), call.store.random
    key = AccessKey(
        id=f"AKIA{b32encode(random.bytes(10)).decode()}",
        secret=b64encode(random.bytes(30)).decode(),
        user=user.id,
        created_ms=call.store.now_ms(),
    )
    await call.store.metadata.propose(PutAccessKey(key=key))
    return [("AccessKey", [*_access_key_elements(key), ("SecretAccessKey", key.secret)])]


async def _delete_access_key(call: S3Request, form: dict[str, str]) -> Content:
    key_id, user = form.get("AccessKeyId", ""), await _find_user(call, form)
    if not any(key.id == key_id and key.user == user.id for key in await call.store.metadata.query(ListAccessKeys())):
        raise AwsError("NoSuchEntity", f"The Access Key with id {key_id} cannot be found.", 404)
    await call.store.metadata.propose(DeleteAccessKey(id=key_id))
    return []


async def _list_access_keys(call: S3Request, form: dict[str, str]) -> Content:
    user = await _find_user(call, form)
    keys = [key for key in await call.store.metadata.query(ListAccessKeys()) if key.user == user.id]
    return [("AccessKeyMetadata", [("member", _access_key_elements(key)) for key in keys]), ("IsTruncated", False)]


def _access_key_elements(key: AccessKey) -> list[tuple[str, Content]]:
    return [
        ("UserName", key.user),
        ("AccessKeyId", key.id),
        ("Status", "Active"),
        ("CreateDate", format_iso_time(key.created_ms)),
    ]


_ACTIONS: dict[str, Callable[[S3Request, dict[str, str]], Awaitable[Content]]] = {
    "CreateUser": _create_user,
    "GetUser": _get_user,
    "DeleteUser": _delete_user,
    "ListUsers": _list_users,
    "CreateAccessKey": _create_access_key,
    "DeleteAccessKey": _delete_access_key,
    "ListAccessKeys": _list_access_keys,
}

OPERATIONS = (S3Operation("ManageUsers", "POST", ResourceLevel.SERVICE, "", _handle_iam_request),)
