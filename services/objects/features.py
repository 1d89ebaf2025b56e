"""The features of the object store that members of an older release lack."""

from cluster.service.features import Features

SERVICE, METHOD = "orrery.objects.v1.Features", "List"
MULTIPART_CHECKSUMS = "multipart-checksums-2026"
"""The name of the feature that allows multipart uploads with a checksum in `checksums.ADDED_IN_2026`."""
NOTIFICATIONS = "bucket-notifications"
"""The name of the feature that records events. An older replica would not record them."""
MULTI_SERVICE_POLICIES = "multi-service-user-policies"
"""The name of the feature that lets a user policy name other services. An older node would reject the user."""
SUPPORTED = (
    MULTIPART_CHECKSUMS,
    MULTI_SERVICE_POLICIES,
    NOTIFICATIONS,
)

FEATURES = Features(SERVICE, METHOD, SUPPORTED)
