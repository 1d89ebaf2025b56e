"""The rules for grants on schedules."""

from cluster.users.records import Grant
from plugin.grants import NAME_CHARACTERS, GrantRules, ResourceRules


def _check_schedule_name(grant: Grant, name: str) -> str:
    if name.startswith("default/") and (name != "default/" or (grant.deny and grant.is_for_prefix)):
        return "the name of a schedule in the default group has no GROUP/ prefix"
    return ""


GRANT_RULES = GrantRules(ResourceRules(allowed_characters=NAME_CHARACTERS | {"/"}, check_name=_check_schedule_name))
