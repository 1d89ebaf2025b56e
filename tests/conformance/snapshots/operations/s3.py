"""Buckets, versions, uploads and events in the object store."""

from tests.conformance.snapshots.calls import queue_arn


def create_bucket(apis, name, number):
    apis.aws("s3").create_bucket(Bucket=name)


def enable_versioning(apis, name, number):
    apis.aws("s3").put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})


def enable_events(apis, name, number):
    configuration = {"QueueConfigurations": [{"QueueArn": queue_arn("events"), "Events": ["s3:ObjectCreated:*"]}]}
    apis.aws("s3").put_bucket_notification_configuration(Bucket=name, NotificationConfiguration=configuration)


def put(apis, name, number):
    """The larger objects are stored on the drives, and the smaller ones with their metadata."""
    body = bytes([number]) * (10 if number % 4 == 0 else 300_000)
    return apis.aws("s3").put_object(Bucket=name, Key="object", Body=body)["ETag"]


def tag(apis, name, number):
    tags = {"TagSet": [{"Key": "number", "Value": str(number)}]}
    apis.aws("s3").put_object_tagging(Bucket=name, Key="object", Tagging=tags)


def start_upload(apis, name, number):
    upload = apis.aws("s3").create_multipart_upload(Bucket=name, Key=f"upload-{number}")
    apis.aws("s3").upload_part(Bucket=name, Key=upload["Key"], UploadId=upload["UploadId"], PartNumber=1, Body=b"a")


def read_object(apis, name, number):
    body = apis.aws("s3").get_object(Bucket=name, Key="object")["Body"].read()
    return len(body), set(body), apis.aws("s3").get_object_tagging(Bucket=name, Key="object")["TagSet"]


def read_listings(apis, name, number):
    versions = apis.aws("s3").list_object_versions(Bucket=name)
    uploads = apis.aws("s3").list_multipart_uploads(Bucket=name)
    tags = [version["ETag"] for version in versions.get("Versions", ())]
    return tags, len(versions.get("DeleteMarkers", ())), [upload["Key"] for upload in uploads.get("Uploads", ())]


def drop_object(apis, name, number):
    return apis.aws("s3").delete_object(Bucket=name, Key="object").get("DeleteMarker")
