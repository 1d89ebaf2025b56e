"""The responses of S3, IAM and STS have the members of botocore's models, except for those listed here."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from cluster.aws import sts
from services.objects.api.s3 import users
from services.objects.api.s3.operations import OPERATIONS
from tests.conformance.aws_models.comparison import check_session
from tests.conformance.clients import clients_skip_reason
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason
from tests.conformance.s3.conftest import Variables, env_variables

NOT_IN_MODEL = {"ManageUsers", "PostObject", "PreflightBucket", "PreflightObject", "ImportUsers"}
S3_EXCEPTIONS = {
    "An object has one checksum, and the session uses CRC32.": """
        *.ChecksumCRC32C, *.ChecksumCRC64NVME, *.ChecksumMD5, *.ChecksumSHA*, *.ChecksumXXHASH*""",
    "These parts of a configuration are optional. They are returned if they were sent.": """
        *Configuration*.Filter, *.DataExport, *.S3BucketDestination.*, *.OptionalFields, GetBucketCors.CORSRules.*,
        *.KMSMasterKeyID, *.BlockedEncryptionTypes, GetBucketLifecycleConfiguration.Rules.*,
        GetBucketLogging.LoggingEnabled.Target*, GetBucketWebsite.*, *.ObjectLockConfiguration.Rule""",
    "All configurations of a kind fit on one page.": "ListBucket*Configurations.*ContinuationToken",
    "A grant to an email address is reported with the user's ID, as in S3.": "*.Grantee.EmailAddress",
    "S3 sends this header only with an error.": "*Object.DeleteMarker, GetObjectAttributes.DeleteMarker",
    "All metadata can be represented in headers.": "*.MissingMeta",
    "Requests are not charged.": "*.RequestCharged",
    "The encryption context is not used, because there is no key management service.": "*.SSEKMSEncryptionContext",
    "These members describe directory buckets.": "HeadBucket.BucketLocation*, PutObject.Size",
    "Archiving, replication, event holds, Lambda and EventBridge cannot be configured.": """
        *.Restore, *.RestoreStatus, *.ArchiveStatus, *.ReplicationStatus, *EventHold*,
        *.LambdaFunctionConfigurations, *.EventBridgeConfiguration""",
    "A multipart upload gets its version ID when it is completed.": """
        AbortMultipartUpload.VersionId, CreateMultipartUpload.VersionId, ListMultipartUploads.Uploads.VersionId,
        ListParts.VersionId, UploadPart.VersionId, UploadPartCopy.VersionId""",
}
IAM_EXCEPTIONS = {
    "Listings have one page.": "List*.Marker",
    "Users have no console login, permissions boundary or tags.": "*.PasswordLastUsed, *.PermissionsBoundary, *.Tags",
    "These are percentages of a size limit, which tokens do not have.": "*.PackedPolicySize, *.SessionTokenUtilization",
    "Sessions have no source identity.": "AssumeRole.SourceIdentity",
}


def start_cluster(folder: Path, *options: str) -> closing[OrreryCluster]:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    return closing(OrreryCluster(folder, services="objects", options=("--profile", "small", *options)))


@pytest.fixture(scope="module")
def objects(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Variables]:
    with start_cluster(tmp_path_factory.mktemp("objects")) as cluster:
        yield env_variables(cluster)


def test_s3(objects: Variables) -> None:
    names = {each.name for each in OPERATIONS} - NOT_IN_MODEL
    names -= {"GetBucketReplication"}  # It never succeeds, because replication cannot be configured.
    check_session("tests.conformance.aws_models.s3_session", objects, names, S3_EXCEPTIONS)


def test_iam_and_sts(objects: Variables) -> None:
    names = {name for name in (*users.ACTIONS, *sts.ACTIONS) if "UserPolic" not in name} - NOT_IN_MODEL
    check_session("tests.conformance.aws_models.iam_session", objects, names, IAM_EXCEPTIONS)


def test_iam_and_sts_with_users(data_dir: Path) -> None:
    with start_cluster(data_dir, "--users") as cluster:
        names = {*users.ACTIONS, *sts.ACTIONS} - NOT_IN_MODEL
        check_session("tests.conformance.aws_models.iam_session", env_variables(cluster), names, IAM_EXCEPTIONS)
