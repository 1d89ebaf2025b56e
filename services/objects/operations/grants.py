"""The rules for grants on buckets and objects."""

from cluster.users.records import Grant
from plugin.grants import NAME_CHARACTERS, GrantRules, ResourceRules


def _check_object_name(grant: Grant, name: str) -> str:
    bucket, slash, key = name.partition("/")
    if not NAME_CHARACTERS.issuperset(bucket) or (slash and not bucket):
        return "the name of an object is BUCKET/KEY"
    if grant.is_for_name and (not key or (grant.deny and key.endswith("/"))):
        return f"--name selects one object; for a bucket or a folder, use --prefix {name.removesuffix('/')}/"
    return ""


GRANT_RULES = GrantRules(ResourceRules(check_name=_check_object_name))
