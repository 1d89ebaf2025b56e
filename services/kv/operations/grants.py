"""The rules for grants on keys."""

from plugin.grants import GrantRules

GRANT_RULES = GrantRules(allows_urls=True)
