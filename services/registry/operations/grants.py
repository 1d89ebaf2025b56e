"""The rules for grants on the registry's services and nodes."""

from plugin.grants import GrantRules, ResourceRules

_LOWERCASE = ResourceRules(is_lowercase=True)

GRANT_RULES = GrantRules(_LOWERCASE, kinds={"service": _LOWERCASE, "node": _LOWERCASE})
