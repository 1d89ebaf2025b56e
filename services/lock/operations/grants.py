"""The rules for grants on locks and elections."""

from plugin.grants import GrantRules

GRANT_RULES = GrantRules(allows_urls=True)
