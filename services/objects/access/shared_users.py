"""The users of the cluster's user store, as S3 sees them. Grants name an object as `BUCKET/KEY`."""

from typing import TYPE_CHECKING

from services.objects.access.actions import LIST_ACTIONS, REQUIRED_GRANTS
from services.objects.access.denials import parse_stored_policy
from services.objects.access.identity import RoleSession
from services.objects.access.policy import Policy, PolicyVerdict
from services.objects.access.request import AccessRequest
from services.objects.access.root import ROOT
from services.objects.records import AccessKey, User

if TYPE_CHECKING:
    from cluster.users import policy as grant_policy
    from cluster.users.access import AccessControl, Principal

POLICY_PREFIX = "objects.policy."
"""The prefix of the user attributes that hold IAM user policies."""
IMPORTED = "objects.imported"
"""The attribute of a user that was imported from the object store's metadata."""
CACHED_KEYS_MAX = 4096


class SharedUser(User, frozen=True, kw_only=True):
    """The sender of a request that is signed with a key of the user store. It is never stored."""

    principal: "Principal"
    grants: "grant_policy.Policy"
    policies: tuple[Policy, ...] = ()
    is_imported: bool = False
    session: RoleSession | None = None

    def evaluate(self, request: AccessRequest) -> PolicyVerdict:
        """Returns the combined result of the user's grants and IAM policies."""
        action = REQUIRED_GRANTS.get(request.action, "admin")
        resource = _grant_resource(request)
        if not self.policies and self.grants.allows(action, resource):
            return PolicyVerdict.ALLOWED
        verdicts = [policy.evaluate(request) for policy in self.policies]
        if PolicyVerdict.DENIED in verdicts:
            return PolicyVerdict.DENIED
        # SDKs locate a bucket before they use a folder in it.
        is_lookup = request.is_head_bucket or request.action == "s3:GetBucketLocation"
        if is_lookup and any(
            self._allows_part(grant_action, request.bucket.name) for grant_action in ("read", "write")
        ):
            return PolicyVerdict.ALLOWED
        if self.grants.denies(action, resource):
            return PolicyVerdict.DENIED
        if self.grants.allows(action, resource):
            return PolicyVerdict.ALLOWED
        if PolicyVerdict.ALLOWED in verdicts and not self.principal.role:
            return PolicyVerdict.ALLOWED
        return PolicyVerdict.SILENT

    def can_read_part_of(self, bucket: str) -> bool:
        """Returns whether the user has a `read` grant for any key in a bucket."""
        return self._allows_part("read", bucket)

    def _allows_part(self, action: str, bucket: str) -> bool:
        return self.grants.allows_part(action, _prefix_range(f"{bucket}/"))


def owns_new_resources(user: User) -> bool:
    """Returns whether a user owns the buckets and objects that it creates.

    Shared users do not, because an owner would keep its access after its grants are revoked.
    """
    return user.is_imported if isinstance(user, SharedUser) else not user.is_root


class SharedUsers:
    """Finds the access keys and session credentials of the user store."""

    def __init__(self, access: "AccessControl") -> None:
        self.access = access
        self._key_cache: dict[tuple[str, str], tuple[AccessKey, SharedUser]] = {}
        """The results of `find_access_key` by key ID and session token. They are valid only in `_epoch`."""
        self._epoch = access.epoch

    def find_access_key(self, key_id: str, session_token: str) -> tuple[AccessKey, User] | None:
        """Returns an access key and its user, or None if it is unknown, expired or revoked."""
        if self._epoch != self.access.epoch or len(self._key_cache) >= CACHED_KEYS_MAX:
            self._epoch = self.access.epoch
            self._key_cache = {}
        cached = self._key_cache.get((key_id, session_token))
        if cached is not None:
            _, cached_user = cached
            # Unlike an access key, a session expires without a change of the epoch.
            if not session_token or cached_user.principal.policy is not None:
                return cached
        credentials = self.access.find_access_key(key_id, session_token)
        if credentials is None:
            return None
        secret, principal = credentials
        user = self._to_s3_user(principal)
        if user is None:
            return None
        key = AccessKey(id=key_id, secret=secret, user=user.id, created_ms=0)
        self._key_cache[key_id, session_token] = key, user
        return key, user

    def list_users(self) -> list[User]:
        """Returns the users that are valid in the object store."""
        stored = self.access.directory.users if self.access.directory is not None else {}
        return [User(id=user.id, name=user.name) for user in stored.values() if self.access.find_user(user.name)]

    def _to_s3_user(self, principal: "Principal") -> SharedUser | None:
        # `orrery users require objects --off` must not give every user all buckets.
        grants = principal.policy if self.access.is_required else self.access.granted_policy(principal)
        if grants is None:
            return None
        grants = _with_bucket_denials(grants)
        stored = self.access.find_user(principal.name) if principal.user_id else None
        attributes = stored.attributes if stored is not None else {}
        policies = tuple(
            parse_stored_policy(text.encode(), None)
            for name, text in attributes.items()
            if name.startswith(POLICY_PREFIX)
        )
        if principal.role:
            name = f"role/{principal.role}"
            session = RoleSession(principal.role, principal.name)
            return SharedUser(
                id=name, name=name, principal=principal, grants=grants, policies=policies, session=session
            )
        return SharedUser(
            id=principal.user_id or ROOT.id,
            name=principal.name,
            is_root=principal.holds_cluster_key,
            principal=principal,
            grants=grants,
            policies=policies,
            is_imported=IMPORTED in attributes,
        )


def _with_bucket_denials(grants: "grant_policy.Policy") -> "grant_policy.Policy":
    """Extends each denial of the name `BUCKET` or `BUCKET/`, which no object has, to the whole bucket."""
    denials = []
    for grant in grants.grants:
        if not grant.deny or not grant.is_for_name:
            continue
        bucket = grant.start.removesuffix(b"/")
        if b"/" not in bucket:
            denials.append(grant.for_prefix(bucket + b"/"))
    return type(grants)([*grants.grants, *denials]) if denials else grants


def _grant_resource(request: AccessRequest) -> str | tuple[bytes, bytes]:
    if request.key is not None:
        return request.resource
    prefix = request.query.get("prefix", "") if request.action in LIST_ACTIONS else ""
    return _prefix_range(f"{request.bucket.name}/{prefix}")


def _prefix_range(prefix: str) -> tuple[bytes, bytes]:
    start = prefix.encode(errors="surrogatepass")
    return start, start[:-1] + bytes([start[-1] + 1])  # UTF-8 never contains the byte 0xff.
