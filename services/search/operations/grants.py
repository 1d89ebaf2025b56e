"""The rules for grants on indexes."""

from plugin.grants import GrantRules, ResourceRules

GRANT_RULES = GrantRules(ResourceRules(forbidden_characters=frozenset(' "*,/<>?\\|')))
