"""Calls each operation of S3 and S3 Control with the options that make its response as complete as possible."""

import contextlib
from datetime import UTC, datetime, timedelta

from botocore.config import Config
from botocore.exceptions import ClientError

from tests.conformance.aws_models.recorder import Recorder
from tests.conformance.s3.session import patch_localhost_resolution

recorder = Recorder()
s3 = recorder.client("s3", config=Config(s3={"addressing_style": "path"}))
BUCKET = {"Bucket": "models"}
ARN = "arn:aws:s3:::models"
ACCOUNT = "000000000000"
TAGS = [{"Key": "a", "Value": "b"}]
TOMORROW = datetime.now(UTC) + timedelta(days=1)
KMS = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "key", "BucketKeyEnabled": True}
CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
HEADERS = {
    **dict.fromkeys(("CacheControl", "ContentDisposition", "ContentEncoding", "ContentLanguage", "ContentType"), "x"),
    "Expires": TOMORROW,
    "Metadata": {"a": "b"},
    "WebsiteRedirectLocation": "/other",
    "StorageClass": "STANDARD_IA",
    "Tagging": "a=b",
    "ObjectLockMode": "GOVERNANCE",
    "ObjectLockRetainUntilDate": TOMORROW,
    "ObjectLockLegalHoldStatus": "ON",
}
LIFECYCLE_RULE = {
    "Status": "Enabled",
    "Filter": {},
    "Expiration": {"Days": 9},
    "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1},
}
ENCRYPTION = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
POLICY = f'{{"Statement": {{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "{ARN}/*"}}}}'
SETTINGS = {
    "bucket_accelerate_configuration": {"AccelerateConfiguration": {"Status": "Enabled"}},
    "bucket_acl": {"ACL": "public-read"},
    "bucket_cors": {"CORSConfiguration": {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]}},
    "bucket_encryption": {"ServerSideEncryptionConfiguration": ENCRYPTION},
    "bucket_lifecycle_configuration": {"LifecycleConfiguration": {"Rules": [LIFECYCLE_RULE]}},
    "bucket_logging": {"BucketLoggingStatus": {"LoggingEnabled": {"TargetBucket": "other", "TargetPrefix": "log/"}}},
    "bucket_notification_configuration": {
        "SkipDestinationValidation": True,
        "NotificationConfiguration": {
            "QueueConfigurations": [{"QueueArn": f"arn:aws:sqs::{ACCOUNT}:q", "Events": ["s3:ObjectRestore:*"]}],
            "TopicConfigurations": [{"TopicArn": f"arn:aws:sns::{ACCOUNT}:t", "Events": ["s3:Replication:*"]}],
        },
    },
    "bucket_ownership_controls": {"OwnershipControls": {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}},
    "bucket_policy": {"Policy": POLICY},
    "bucket_request_payment": {"RequestPaymentConfiguration": {"Payer": "BucketOwner"}},
    "bucket_tagging": {"Tagging": {"TagSet": TAGS}},
    "bucket_versioning": {"VersioningConfiguration": {"Status": "Enabled", "MFADelete": "Disabled"}},
    "bucket_website": {"WebsiteConfiguration": {"IndexDocument": {"Suffix": "index.html"}}},
    "object_lock_configuration": {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled"}},
    "public_access_block": {"PublicAccessBlockConfiguration": {"BlockPublicPolicy": True}},
}
"""The arguments of each configuration's Put operation."""
NAMED_SETTINGS = {
    "analytics": {"StorageClassAnalysis": {}},
    "intelligent_tiering": {"Status": "Enabled", "Tierings": [{"Days": 90, "AccessTier": "ARCHIVE_ACCESS"}]},
    "inventory": {
        "Destination": {"S3BucketDestination": {"Bucket": ARN, "Format": "CSV"}},
        "IsEnabled": True,
        "IncludedObjectVersions": "All",
        "Schedule": {"Frequency": "Daily"},
    },
    "metrics": {},
}


def create_buckets():
    s3.create_bucket(**BUCKET, CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
    s3.create_bucket(Bucket="other")
    s3.head_bucket(**BUCKET, ExpectedBucketOwner=ACCOUNT)
    s3.get_bucket_location(**BUCKET)
    s3.list_buckets(MaxBuckets=1, Prefix="")
    s3.list_buckets(Prefix="m")
    s3.delete_bucket(Bucket="other")


def configure_bucket():
    for name, arguments in SETTINGS.items():
        getattr(s3, f"put_{name}")(**BUCKET, **arguments)
        getattr(s3, f"get_{name}")(**BUCKET)
    s3.get_bucket_policy_status(**BUCKET)
    for kind, fields in NAMED_SETTINGS.items():
        argument = {f"{kind.title().replace('_', '')}Configuration": {"Id": "a", **fields}}
        getattr(s3, f"put_bucket_{kind}_configuration")(**BUCKET, Id="a", **argument)
        getattr(s3, f"get_bucket_{kind}_configuration")(**BUCKET, Id="a")
        getattr(s3, f"list_bucket_{kind}_configurations")(**BUCKET)
        getattr(s3, f"delete_bucket_{kind}_configuration")(**BUCKET, Id="a")
    control = recorder.client("s3control")
    resource = {"AccountId": ACCOUNT, "ResourceArn": ARN}
    control.tag_resource(**resource, Tags=[{"Key": key, "Value": ""} for key in ("c", "d e")])
    control.untag_resource(**resource, TagKeys=["d e", "c"])
    assert control.list_tags_for_resource(**resource)["Tags"] == TAGS


def read_object(key, encryption):
    secret = {name: value for name, value in encryption.items() if name in CUSTOMER_KEY}
    for options in ({"ChecksumMode": "ENABLED"}, {"PartNumber": 1}):
        s3.head_object(**BUCKET, Key=key, **secret, **options)
        s3.get_object(**BUCKET, Key=key, **secret, **options)["Body"].read()
    if not secret:  # boto3 does not encode the key for this operation.
        attributes = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"]
        s3.get_object_attributes(**BUCKET, Key=key, ObjectAttributes=attributes)


def write_objects(encryption):
    s3.put_object(**BUCKET, Key="source", Body=b"data")
    source = {"CopySource": {**BUCKET, "Key": "source"}}
    s3.put_object(**BUCKET, Key="a/object", Body=b"data", **HEADERS, **encryption)
    read_object("a/object", encryption)
    s3.copy_object(**BUCKET, Key="copy", **source, **encryption)

    secret = {name: value for name, value in encryption.items() if name in CUSTOMER_KEY}
    started = s3.create_multipart_upload(**BUCKET, Key="parts", ChecksumAlgorithm="CRC32", **encryption)
    upload = {**BUCKET, "Key": "parts", "UploadId": started["UploadId"]}
    part = s3.upload_part(**upload, PartNumber=1, Body=b"data", **secret)
    s3.upload_part_copy(**upload, PartNumber=2, **source, **secret)
    s3.list_parts(**upload, MaxParts=1)
    parts = [{"PartNumber": 1, "ETag": part["ETag"], "ChecksumCRC32": part["ChecksumCRC32"]}]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}, **secret)
    read_object("parts", encryption)


def change_object():
    key = {**BUCKET, "Key": "copy"}
    s3.put_object_acl(**key, ACL="public-read")
    s3.get_object_acl(**key)
    s3.put_object_tagging(**key, Tagging={"TagSet": TAGS})
    s3.get_object_tagging(**key)
    s3.delete_object_tagging(**key)
    s3.put_object_legal_hold(**key, LegalHold={"Status": "ON"})
    s3.get_object_legal_hold(**key)
    s3.put_object_retention(**key, Retention={"Mode": "GOVERNANCE", "RetainUntilDate": TOMORROW})
    s3.get_object_retention(**key)


def delete_and_list():
    locked = {"Key": "copy", "VersionId": s3.head_object(**BUCKET, Key="copy", **CUSTOMER_KEY)["VersionId"]}
    marker = {"Key": "source", "VersionId": s3.delete_object(**BUCKET, Key="source")["VersionId"]}
    s3.delete_objects(**BUCKET, Delete={"Objects": [locked, marker, {"Key": "parts"}]})
    uploads = [
        {"Key": key, "UploadId": s3.create_multipart_upload(**BUCKET, Key=key, ChecksumAlgorithm="CRC32")["UploadId"]}
        for key in ("a/b", "b", "c")
    ]
    for limit in (2, 1000):
        options = {**BUCKET, "Delimiter": "/", "Prefix": ""}
        s3.list_multipart_uploads(**options, MaxUploads=limit, EncodingType="url")
        s3.list_objects(**options, MaxKeys=limit)
        s3.list_object_versions(**options, MaxKeys=limit)
    page = s3.list_objects_v2(**options, MaxKeys=1, StartAfter="0")
    s3.list_objects_v2(**options, ContinuationToken=page["NextContinuationToken"], FetchOwner=True)
    s3.abort_multipart_upload(**BUCKET, **uploads[0])
    with contextlib.suppress(ClientError):
        s3.get_object(**BUCKET, Key="missing")


def remove_settings():
    for name in (
        "cors",
        "encryption",
        "lifecycle",
        "ownership_controls",
        "policy",
        "replication",
        "tagging",
        "website",
    ):
        getattr(s3, f"delete_bucket_{name}")(**BUCKET)
    s3.delete_public_access_block(**BUCKET)


if __name__ == "__main__":
    patch_localhost_resolution()
    create_buckets()
    configure_bucket()
    write_objects(KMS)
    write_objects(CUSTOMER_KEY)
    change_object()
    delete_and_list()
    remove_settings()
    recorder.print_report()
