"""The grant (`read`, `write` or `admin`) that each S3 action requires of a user of the cluster's user store."""

_READ = """
    GetAccelerateConfiguration GetAnalyticsConfiguration GetBucketAcl GetBucketCORS GetBucketLocation GetBucketLogging
    GetBucketNotification GetBucketObjectLockConfiguration GetBucketOwnershipControls GetBucketPolicy
    GetBucketPolicyStatus GetBucketPublicAccessBlock GetBucketRequestPayment GetBucketTagging GetBucketVersioning
    GetBucketWebsite GetEncryptionConfiguration GetIntelligentTieringConfiguration GetInventoryConfiguration
    GetLifecycleConfiguration GetMetricsConfiguration GetObject GetObjectAcl GetObjectAttributes GetObjectLegalHold
    GetObjectRetention GetObjectTagging GetObjectVersion GetObjectVersionAcl GetObjectVersionAttributes
    GetObjectVersionTagging GetReplicationConfiguration ListAllMyBuckets ListBucket ListBucketMultipartUploads
    ListBucketVersions ListTagsForResource
"""
_WRITE = """
    AbortMultipartUpload CreateBucket DeleteBucket DeleteObject DeleteObjectTagging DeleteObjectVersion
    DeleteObjectVersionTagging ListMultipartUploadParts PutObject PutObjectTagging PutObjectVersionTagging
"""
_ADMIN = """
    BypassGovernanceRetention DeleteBucketPolicy PutAccelerateConfiguration PutAnalyticsConfiguration PutBucketAcl
    PutBucketCORS PutBucketLogging PutBucketNotification PutBucketObjectLockConfiguration PutBucketOwnershipControls
    PutBucketPolicy PutBucketPublicAccessBlock PutBucketRequestPayment PutBucketTagging PutBucketVersioning
    PutBucketWebsite PutEncryptionConfiguration PutIntelligentTieringConfiguration PutInventoryConfiguration
    PutLifecycleConfiguration PutMetricsConfiguration PutObjectAcl PutObjectLegalHold PutObjectRetention
    PutObjectVersionAcl PutReplicationConfiguration TagResource UntagResource
"""
_UNIMPLEMENTED = """
    AllowVendedLogDeliveryForResource AssociateAccessGrantsIdentityCenter CreateAccessGrant CreateAccessGrantsInstance
    CreateAccessGrantsLocation CreateAccessPoint CreateAccessPointForObjectLambda CreateBucketMetadataTableConfiguration
    CreateJob CreateMultiRegionAccessPoint CreateStorageLensGroup DeleteAccessGrant DeleteAccessGrantsInstance
    DeleteAccessGrantsInstanceResourcePolicy DeleteAccessGrantsLocation DeleteAccessPoint
    DeleteAccessPointForObjectLambda DeleteAccessPointPolicy DeleteAccessPointPolicyForObjectLambda
    DeleteBucketMetadataTableConfiguration DeleteBucketWebsite DeleteJobTagging DeleteMultiRegionAccessPoint
    DeleteObjectAnnotation DeleteObjectVersionAnnotation DeleteStorageLensConfiguration
    DeleteStorageLensConfigurationTagging DeleteStorageLensGroup DescribeJob DescribeMultiRegionAccessPointOperation
    DissociateAccessGrantsIdentityCenter GetAccessGrant GetAccessGrantsInstance GetAccessGrantsInstanceForPrefix
    GetAccessGrantsInstanceResourcePolicy GetAccessGrantsLocation GetAccessPoint
    GetAccessPointConfigurationForObjectLambda GetAccessPointForObjectLambda GetAccessPointPolicy
    GetAccessPointPolicyForObjectLambda GetAccessPointPolicyStatus GetAccessPointPolicyStatusForObjectLambda
    GetAccountPublicAccessBlock GetBucketAbac GetBucketMetadataTableConfiguration GetDataAccess GetJobTagging
    GetMultiRegionAccessPoint GetMultiRegionAccessPointPolicy GetMultiRegionAccessPointPolicyStatus
    GetMultiRegionAccessPointRoutes GetObjectAnnotation GetObjectTorrent GetObjectVersionAnnotation
    GetObjectVersionAnnotationForReplication GetObjectVersionForReplication GetObjectVersionTorrent
    GetStorageLensConfiguration GetStorageLensConfigurationTagging GetStorageLensDashboard GetStorageLensGroup
    InitiateReplication ListAccessGrants ListAccessGrantsInstances ListAccessGrantsLocations ListAccessPoints
    ListAccessPointsForObjectLambda ListCallerAccessGrants ListJobs ListMultiRegionAccessPoints ListObjectAnnotations
    ListObjectVersionAnnotations ListStorageLensConfigurations ListStorageLensGroups ObjectOwnerOverrideToBucketOwner
    PauseReplication PutAccessGrantsInstanceResourcePolicy PutAccessPointConfigurationForObjectLambda
    PutAccessPointPolicy PutAccessPointPolicyForObjectLambda PutAccessPointPublicAccessBlock PutAccountPublicAccessBlock
    PutBucketAbac PutJobTagging PutMultiRegionAccessPointPolicy PutObjectAnnotation PutObjectVersionAnnotation
    PutStorageLensConfiguration PutStorageLensConfigurationTagging ReplicateDelete ReplicateObject
    ReplicateObjectAnnotation ReplicateTags RestoreObject SubmitMultiRegionAccessPointRoutes UpdateAccessGrantsLocation
    UpdateBucketMetadataAnnotationTableConfiguration UpdateBucketMetadataInventoryTableConfiguration
    UpdateBucketMetadataJournalTableConfiguration UpdateJobPriority UpdateJobStatus UpdateObjectEncryption
    UpdateStorageLensGroup
"""

REQUIRED_GRANTS = {
    f"s3:{action}": grant
    for grant, actions in (("read", _READ), ("write", _WRITE), ("admin", _ADMIN))
    for action in actions.split()
}
UNIMPLEMENTED_ACTIONS = frozenset(f"s3:{action}" for action in _UNIMPLEMENTED.split())
"""The other actions of Amazon S3, for which no operation here needs an allowance. A policy may deny them."""
OBJECT_ACTIONS = frozenset(
    {action for action in REQUIRED_GRANTS if "Object" in action and "Bucket" not in action}
    | {"s3:AbortMultipartUpload", "s3:BypassGovernanceRetention", "s3:ListMultipartUploadParts"}
)
"""Actions whose resource is an object. The resource of all others is a bucket."""
LIST_ACTIONS = frozenset({"s3:ListBucket", "s3:ListBucketVersions", "s3:ListBucketMultipartUploads"})
"""Actions that concern only the keys under the request's `prefix`."""
