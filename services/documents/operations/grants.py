"""The rules for grants on document tables."""

from plugin.grants import NAME_CHARACTERS, GrantRules, ResourceRules

GRANT_RULES = GrantRules(ResourceRules(allowed_characters=NAME_CHARACTERS))
