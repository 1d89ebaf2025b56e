"""The rules for grants on SNS topics and on the inbox."""

from plugin.grants import NAME_CHARACTERS, GrantRules, ResourceRules
from services.notifications.permissions import INBOX, TOPIC

GRANT_RULES = GrantRules(
    kinds={
        TOPIC: ResourceRules(allowed_characters=NAME_CHARACTERS),
        INBOX: ResourceRules(check_name=lambda _grant, name: name and "the inbox has no named resources"),
    }
)
