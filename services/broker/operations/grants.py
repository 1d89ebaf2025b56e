"""The rules for grants on queues and on Kafka's resources."""

from plugin.grants import COMMON_ACTIONS, NAME_CHARACTERS, GrantRules, ResourceRules
from services.broker.security.operations import DENIAL_CODES, Operation

GRANT_RULES = GrantRules(
    kinds={
        "queue": ResourceRules(actions=COMMON_ACTIONS, allowed_characters=NAME_CHARACTERS),
        **dict.fromkeys(DENIAL_CODES, ResourceRules()),
        "topic": ResourceRules(allowed_characters=NAME_CHARACTERS),
    },
    extra_actions=[each.name.lower() for each in Operation],
)
