"""The features of the object store that members of an older release lack."""

from collections.abc import Awaitable, Callable

from cluster.service.features import Features
from services.objects.access.conditions import NullCondition
from services.objects.access.policy import Policy
from services.objects.errors import ErrorCode, S3Error

SERVICE = "orrery.objects.v1.Features"
METHOD = "List"
MULTIPART_CHECKSUMS = "multipart-checksums-2026"
"""The name of the feature that allows multipart uploads with a checksum in `checksums.ADDED_IN_2026`."""
NOTIFICATIONS = "bucket-notifications"
"""The name of the feature that records events. An older replica would not record them."""
MULTI_SERVICE_POLICIES = "multi-service-user-policies"
"""The name of the feature that lets a user policy name other services. An older node would reject the user."""
NULL_IN_ANY_CASE = "null-condition-in-any-case"
"""The name of the feature that allows a value such as `True` in a `Null` condition. An older node cannot parse it."""
CONDITIONAL_SETTINGS = "conditional-bucket-settings"
"""The name of the feature that adds `CompareAndSetBucketSetting`. An older replica would not apply it."""
LIFECYCLE_TRANSITIONS = "lifecycle-transitions"
"""The name of the feature that stores lifecycle rules with transitions. An older node cannot parse them."""
SNS_TARGETS = "sns-targets"
"""The name of the feature that lets a notification rule name an SNS topic. An older replica cannot decode the rule."""
SUPPORTED = (
    CONDITIONAL_SETTINGS,
    LIFECYCLE_TRANSITIONS,
    MULTIPART_CHECKSUMS,
    MULTI_SERVICE_POLICIES,
    NOTIFICATIONS,
    NULL_IN_ANY_CASE,
    SNS_TARGETS,
)

FEATURES = Features(SERVICE, METHOD, SUPPORTED)


async def require_policy_support(policy: Policy, supports: Callable[[str], Awaitable[bool]]) -> None:
    """Raises S3Error (MalformedPolicy) if a member cannot parse a policy. It would reject the affected requests."""
    if any(each.names_other_services for each in policy.statements) and not await supports(MULTI_SERVICE_POLICIES):
        raise S3Error(
            ErrorCode.MALFORMED_POLICY, "A policy can name other services once all members have been upgraded."
        )
    conditions = (condition for statement in policy.statements for condition in statement.conditions)
    has_uppercase = any(isinstance(each, NullCondition) and not each.is_lowercase for each in conditions)
    if has_uppercase and not await supports(NULL_IN_ANY_CASE):
        message = "The value of a Null condition must be in lowercase until all members have been upgraded."
        raise S3Error(ErrorCode.MALFORMED_POLICY, message)
