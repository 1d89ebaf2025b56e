"""The grant (`read`, `write` or `admin`) that each S3 action requires of a user of the cluster's user store."""

_READ = """
    GetAccelerateConfiguration GetBucketAcl GetBucketCORS GetBucketLocation GetBucketLogging GetBucketNotification
    GetBucketObjectLockConfiguration GetBucketOwnershipControls GetBucketPolicy GetBucketPolicyStatus
    GetBucketPublicAccessBlock GetBucketRequestPayment GetBucketTagging GetBucketVersioning GetBucketWebsite
    GetEncryptionConfiguration GetLifecycleConfiguration GetObject GetObjectAcl GetObjectAttributes GetObjectLegalHold
    GetObjectRetention GetObjectTagging GetObjectVersion GetObjectVersionAcl GetObjectVersionAttributes
    GetObjectVersionTagging GetReplicationConfiguration ListAllMyBuckets ListBucket ListBucketMultipartUploads
    ListBucketVersions
"""
_WRITE = """
    AbortMultipartUpload CreateBucket DeleteBucket DeleteObject DeleteObjectTagging DeleteObjectVersion
    DeleteObjectVersionTagging ListMultipartUploadParts PutObject PutObjectTagging PutObjectVersionTagging
"""
_ADMIN = """
    BypassGovernanceRetention DeleteBucketPolicy PutAccelerateConfiguration PutBucketAcl PutBucketCORS PutBucketLogging
    PutBucketNotification PutBucketObjectLockConfiguration PutBucketOwnershipControls PutBucketPolicy
    PutBucketPublicAccessBlock PutBucketRequestPayment PutBucketTagging PutBucketVersioning PutBucketWebsite
    PutEncryptionConfiguration PutLifecycleConfiguration PutObjectAcl PutObjectLegalHold PutObjectRetention
    PutObjectVersionAcl PutReplicationConfiguration
"""
_UNIMPLEMENTED = """
    CreateAccessPoint CreateJob DeleteAccessPoint DeleteAccessPointPolicy DeleteBucketWebsite GetAccessPoint
    GetAccessPointPolicy GetAccountPublicAccessBlock GetAnalyticsConfiguration GetIntelligentTieringConfiguration
    GetInventoryConfiguration GetMetricsConfiguration GetObjectTorrent GetObjectVersionForReplication
    GetObjectVersionTorrent InitiateReplication ListAccessPoints ListJobs ObjectOwnerOverrideToBucketOwner
    PutAccessPointPolicy PutAccountPublicAccessBlock PutAnalyticsConfiguration PutIntelligentTieringConfiguration
    PutInventoryConfiguration PutMetricsConfiguration ReplicateDelete ReplicateObject ReplicateTags RestoreObject
"""

REQUIRED_GRANTS = {
    f"s3:{action}": grant
    for grant, actions in (("read", _READ), ("write", _WRITE), ("admin", _ADMIN))
    for action in actions.split()
}
UNIMPLEMENTED_ACTIONS = frozenset(f"s3:{action}" for action in _UNIMPLEMENTED.split())
"""Actions of Amazon S3 that no operation here requires. A policy may deny them."""
OBJECT_ACTIONS = frozenset(
    {action for action in REQUIRED_GRANTS if "Object" in action and "Bucket" not in action}
    | {"s3:AbortMultipartUpload", "s3:BypassGovernanceRetention", "s3:ListMultipartUploadParts"}
)
"""Actions whose resource is an object. The resource of all others is a bucket."""
LIST_ACTIONS = frozenset({"s3:ListBucket", "s3:ListBucketVersions", "s3:ListBucketMultipartUploads"})
"""Actions that concern only the keys under the request's `prefix`."""
