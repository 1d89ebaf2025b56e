"""The IAM operations of a cluster with a user store. They create and change only users of the object store."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, TypeVar
from urllib.parse import quote

from cluster.aws.protocols import AwsError
from cluster.clients.kv import KvError
from cluster.users.changes import Change, ChangeRejected
from cluster.users.records import AccessKey, User
from services.objects import records
from services.objects.access.denials import parse_new_policy
from services.objects.access.shared_users import IMPORTED, POLICY_PREFIX
from services.objects.api.s3.iam_elements import UNKNOWN_CREATE_DATE, user_elements
from services.objects.api.s3.operation import S3Request
from services.objects.errors import S3Error
from services.objects.metadata.cluster import DeleteAccessKey, ListAccessKeys, ListUsers
from services.objects.xml_documents import Content

if TYPE_CHECKING:
    from cluster.users.process_users import ProcessUsers

POLICIES_MAX = 10
POLICY_NAME_CHARACTERS_MAX = 128
_IMPORTED_POLICY = '{"Statement": {"Effect": "Allow", "Action": "s3:CreateBucket", "Resource": "*"}}'
_ERRORS = {
    "invalid": ("ValidationError", 400),
    "exists": ("EntityAlreadyExists", 409),
    "not found": ("NoSuchEntity", 404),
    "out of scope": ("AccessDenied", 403),
    "limit": ("LimitExceeded", 409),
}

T = TypeVar("T")


async def run_shared_action(call: S3Request, users: "ProcessUsers", form: dict[str, str]) -> "Content | None":
    """Runs an IAM action on the user store. Returns None if it concerns the metadata's own users. Raises AwsError."""
    action = form.get("Action", "")
    name = form.get("UserName", "")
    all_metadata_users = await call.store.metadata.query(ListUsers())
    metadata_users = [user for user in all_metadata_users if not user.is_root]
    try:
        if action == "ImportUsers":
            return await _import_users(call, users, metadata_users)
        directory = await users.store.load()  # The local copy may not have the latest change yet.
        stored = {key: user for key, user in directory.users.items() if user.scope in ("", users.access.service)}
        if action == "ListUsers":
            return _list_users(metadata_users, stored)
        user = stored.get(name)
        is_in_metadata = any(metadata_user.id == name for metadata_user in metadata_users)
        is_imported = user is not None and user.id == name
        if name == "root" or (is_in_metadata and not is_imported):
            if "UserPolic" in action:  # The actions `*UserPolicy` and `ListUserPolicies`.
                raise AwsError(
                    "NoSuchEntity", f"The user {name} is not in the user store; see `orrery users import`.", 404
                )
            return None
        if action == "CreateUser":
            created = await _commit(users, lambda change: change.add_user(name))
            return [("User", user_elements(name, created.id))]
        if user is None:
            return None
        if action == "PutUserPolicy":
            _validate_policy_document(form.get("PolicyDocument", ""))
        result = _read(action, user, form)
        if result is None:
            result = await _commit(users, partial(_edit, action, name, form))
        if action == "DeleteUser" and is_in_metadata:
            return None  # The caller also deletes the imported user's record in the metadata.
        return result
    except ChangeRejected as error:
        code, status = _ERRORS[error.reason]
        raise AwsError(code, str(error), status) from error
    except KvError as error:
        raise AwsError("ServiceUnavailable", "The user store is unavailable.", 503) from error


def _list_users(metadata_users: list[records.User], stored: dict[str, User]) -> Content:
    id_by_name = {"root": "root"}
    id_by_name |= {user.id: user.id for user in metadata_users}
    id_by_name |= {name: user.id for name, user in stored.items()}
    members = [("member", user_elements(name, user_id)) for name, user_id in sorted(id_by_name.items())]
    return [("Users", members), ("IsTruncated", False)]


async def _commit(users: "ProcessUsers", edit: Callable[[Change], T]) -> T:
    result, _ = await users.change(edit, actor="root")
    return result


def _key_elements(name: str, key: AccessKey) -> list[tuple[str, Content]]:
    return [("UserName", name), ("AccessKeyId", key.id), ("Status", "Active"), UNKNOWN_CREATE_DATE]


def _policy_names(user: User) -> list[str]:
    return sorted(key.removeprefix(POLICY_PREFIX) for key in user.attributes if key.startswith(POLICY_PREFIX))


def _find_policy(user: User, name: str) -> str:
    if name not in _policy_names(user):
        raise ChangeRejected("not found", f"The user policy with name {name} cannot be found.")
    return user.attributes[POLICY_PREFIX + name]


def _read(action: str, user: User, form: dict[str, str]) -> "Content | None":
    """Returns the result of a read-only action, or None for any other action."""
    match action:
        case "GetUser":
            return [("User", user_elements(user.name, user.id))]
        case "ListAccessKeys":
            keys = [("member", _key_elements(user.name, key)) for key in user.access_keys]
            return [("AccessKeyMetadata", keys), ("IsTruncated", False)]
        case "ListUserPolicies":
            return [("PolicyNames", [("member", name) for name in _policy_names(user)]), ("IsTruncated", False)]
        case "GetUserPolicy":
            name = form.get("PolicyName", "")
            return [("UserName", user.name), ("PolicyName", name), ("PolicyDocument", quote(_find_policy(user, name)))]
    return None


def _edit(action: str, name: str, form: dict[str, str], change: Change) -> Content:
    user = change.user(name)
    policy = form.get("PolicyName", "")
    match action:
        case "DeleteUser":
            if user.access_keys:
                raise AwsError("DeleteConflict", "Cannot delete entity, must delete access keys first.", 409)
            change.remove_user(name)
        case "CreateAccessKey":
            key = change.add_access_key(name)
            return [("AccessKey", [*_key_elements(name, key), ("SecretAccessKey", key.secret)])]
        case "DeleteAccessKey":
            remaining = tuple(key for key in user.access_keys if key.id != form.get("AccessKeyId"))
            if remaining == user.access_keys:
                raise ChangeRejected("not found", "The access key cannot be found.")
            change.update_user(name, access_keys=remaining)
        case "PutUserPolicy":
            document = form.get("PolicyDocument", "")
            _validate_policy_name(user, policy)
            change.update_user(name, attributes=user.attributes | {POLICY_PREFIX + policy: document})
        case "DeleteUserPolicy":
            _find_policy(user, policy)
            others = {key: value for key, value in user.attributes.items() if key != POLICY_PREFIX + policy}
            change.update_user(name, attributes=others)
        case _:
            raise AwsError("InvalidAction", f"The action {action[:64]!r} is not supported.")
    return []


def _validate_policy_name(user: User, name: str) -> None:
    if not (0 < len(name) <= POLICY_NAME_CHARACTERS_MAX and name.isascii() and name.isprintable()):
        raise ChangeRejected("invalid", f"A policy name has 1 to {POLICY_NAME_CHARACTERS_MAX} ASCII characters.")
    if len({name, *_policy_names(user)}) > POLICIES_MAX:
        raise ChangeRejected("limit", f"A user can have at most {POLICIES_MAX} policies.")


def _validate_policy_document(document: str) -> None:
    try:
        parse_new_policy(document.encode(), None)
    except S3Error as error:
        raise AwsError("MalformedPolicyDocument", error.message) from error


async def _import_users(call: S3Request, users: "ProcessUsers", metadata_users: list[records.User]) -> Content:
    """Moves the access keys of the metadata's users to the user store. The user records stay, as ACLs name them."""
    all_keys = await call.store.metadata.query(ListAccessKeys())
    members: list[tuple[str, Content]] = []
    for user in metadata_users:
        keys = [AccessKey(key.id, key.secret) for key in all_keys if key.user == user.id]
        if not keys:
            continue
        try:
            _, unconfirmed = await users.change(partial(_import_user, user.id, keys), actor="root")
            problem = f"run the import again; no confirmation from {', '.join(unconfirmed)}" if unconfirmed else ""
        except ChangeRejected as error:
            problem = str(error)
        # A key that stayed in the metadata would still work after it is revoked in the user store.
        if not problem:
            for key in keys:
                await call.store.metadata.propose(DeleteAccessKey(id=key.id))
        members.append(("member", [("UserName", user.id), ("Result", problem or "imported")]))
    return [("Users", members)]


def _import_user(name: str, keys: list[AccessKey], change: Change) -> None:
    if name not in change.users or change.users[name].id != name:
        change.add_user(name, user_id=name)
        change.update_user(name, attributes={IMPORTED: "", f"{POLICY_PREFIX}imported": _IMPORTED_POLICY})
    distinct_keys = dict.fromkeys([*change.user(name).access_keys, *keys])
    change.update_user(name, access_keys=tuple(distinct_keys))
