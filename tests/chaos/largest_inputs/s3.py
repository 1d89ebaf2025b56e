"""S3: objects, copies, multipart uploads and bucket settings; deletions and lifecycle rules with their events."""

import json
from datetime import UTC, datetime
from urllib.parse import unquote_plus, urlencode

from tests.chaos.largest_inputs.clients import Clients, Verify, eventually, retry
from tests.chaos.largest_inputs.content import KIB, MIB, Content, assert_same, digest
from tests.chaos.largest_inputs.queues import count_messages, create_queue, drain
from tests.chaos.largest_inputs.sqs import ARN

OBJECT_BYTES = 17 * MIB
"""More than a command, and several stripes. The limit of 5 GiB would take minutes."""


def _settings(content: Content, bucket: str) -> dict[str, tuple[dict, dict]]:
    """Returns the parameters that set each of a bucket's settings, and the fields that reading it must return."""
    statement = {"Sid": "", "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    policy = {"Version": "2012-10-17", "Statement": [statement | {"Resource": f"arn:aws:s3:::{bucket}/public"}]}
    policy["Statement"][0]["Sid"] = content.text(20 * KIB - len(json.dumps(policy)))
    tags = {"TagSet": [{"Key": f"{n:02}{content.wide(126)}", "Value": content.wide(256)} for n in range(50)]}
    origins = [{"AllowedMethods": ["GET"], "AllowedOrigins": [content.name(10_000)]} for _ in range(100)]
    expiry = {"Status": "Enabled", "Expiration": {"Date": datetime(2020, 1, 1, tzinfo=UTC)}}
    prefixes = ["expired/", *(content.text(600) for _ in range(998))]
    rules = {"Rules": [{"ID": content.text(255), "Filter": {"Prefix": each}, **expiry} for each in prefixes]}
    latest = {"Expiration": {"Days": 2**31 - 1}, "NoncurrentVersionExpiration": {"NoncurrentDays": 2**31 - 1}}
    rules["Rules"].append({"ID": "latest", "Filter": {"Prefix": "objects/"}, "Status": "Enabled", **latest})
    return {
        "policy": ({"Policy": json.dumps(policy)}, {"Policy": json.dumps(policy)}),
        "tagging": ({"Tagging": tags}, tags),
        "cors": ({"CORSConfiguration": {"CORSRules": origins}}, {"CORSRules": origins}),
        "lifecycle_configuration": ({"LifecycleConfiguration": rules}, rules),
    }


def write(clients: Clients, content: Content) -> Verify:
    s3 = clients.aws("s3", "AWS_ENDPOINT_URL")
    bucket = content.name(63)
    queue = create_queue(clients, content.name(80))
    s3.create_bucket(Bucket=bucket, ignore=["BucketAlreadyOwnedByYou"])
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    rules = [
        {
            "Id": content.wide(255),
            "QueueArn": ARN + queue,
            "Events": ["s3:ObjectCreated:*", "s3:ObjectRemoved:*", "s3:LifecycleExpiration:*"],
            "Filter": {"Key": {"FilterRules": [{"Name": "prefix", "Value": prefix}]}},
        }
        for prefix in ("objects/", "expired/", "deleted/", *(content.text(KIB) for _ in range(97)))
    ]
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration={"QueueConfigurations": rules})
    headers = {"CacheControl": content.text(8 * KIB), "ContentDisposition": content.text(8 * KIB)}
    headers["Metadata"] = {content.name(24): content.text(40) for _ in range(32)}
    tags = {content.text(128): content.text(256) for _ in range(10)}
    attributes = {"Bucket": bucket, "Tagging": urlencode(tags), **headers}

    def new_key(prefix: str) -> str:
        return prefix + content.wide(254)

    large, small, copy, multipart = (new_key("objects/") for _ in range(4))
    bodies = {large: content.randbytes(OBJECT_BYTES), small: content.randbytes(128 * KIB)}
    expired = [new_key("expired/") for _ in range(60)]
    for key in (large, small, *expired):
        s3.put_object(Key=key, Body=bodies.get(key, b""), **attributes)
    s3.copy_object(Bucket=bucket, Key=copy, CopySource={"Bucket": bucket, "Key": small})
    upload = {"Bucket": bucket, "Key": multipart}
    upload["UploadId"] = s3.create_multipart_upload(Key=multipart, **attributes)["UploadId"]
    parts = {9_999: content.randbytes(5 * MIB), 10_000: content.randbytes(MIB)}
    etags = [{"PartNumber": n, "ETag": s3.upload_part(PartNumber=n, Body=parts[n], **upload)["ETag"]} for n in parts]
    copied = s3.upload_part_copy(PartNumber=1, CopySource={"Bucket": bucket, "Key": large}, **upload)
    etags.insert(0, {"PartNumber": 1, "ETag": copied["CopyPartResult"]["ETag"]})
    s3.complete_multipart_upload(MultipartUpload={"Parts": etags}, **upload, ignore=["NoSuchUpload"])
    bodies |= {copy: bodies[small], multipart: b"".join([bodies[large], *parts.values()])}

    deleted = [new_key("deleted/") for _ in range(1000)]
    deletion = {"Objects": [{"Key": key} for key in deleted], "Quiet": True}
    eventually("the keys are deleted", lambda: not s3.delete_objects(Bucket=bucket, Delete=deletion).get("Errors"))
    settings = _settings(content, bucket)
    for name, (parameters, _) in settings.items():
        getattr(s3, f"put_bucket_{name}")(Bucket=bucket, **parameters)
    eventually("the objects expire", lambda: not s3.list_objects_v2(Bucket=bucket, Prefix="expired/")["KeyCount"])
    events = {("ObjectCreated", key) for key in (*bodies, *expired)} | {("ObjectRemoved", key) for key in deleted}
    events |= {("LifecycleExpiration", key) for key in expired}
    eventually("the events are delivered", lambda: count_messages(clients, queue) >= len(events))

    def read(key: str) -> str:
        response = s3.get_object(Bucket=bucket, Key=key)
        body = response["Body"].read()
        assert_same("headers", {name: response[name] for name in headers}, headers)
        tag_set = s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"]
        assert_same("tags", {each["Key"]: each["Value"] for each in tag_set}, tags)
        return digest(body)

    def verify() -> None:
        assert_same("objects", {key: retry(read, key) for key in bodies}, {key: digest(bodies[key]) for key in bodies})
        assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == len(bodies)
        for name, (_, expected) in settings.items():
            response = getattr(s3, f"get_bucket_{name}")(Bucket=bucket)
            assert_same(name, {field: response[field] for field in expected}, expected)
        found = set()

        def has_all_events() -> bool:
            for message in drain(clients, queue):
                for record in json.loads(message.body).get("Records", ()):
                    found.add((record["eventName"].partition(":")[0], unquote_plus(record["s3"]["object"]["key"])))
            return found >= events

        eventually("each change has its event", has_all_events)
        assert_same("events", found, events)

    return verify
