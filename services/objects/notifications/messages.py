"""The JSON messages of bucket notifications, in S3's event message structure."""

from urllib.parse import quote_plus

from msgspec import json

from services.objects.metadata.events import Event
from services.objects.records import NULL_VERSION
from services.objects.times import format_iso_time


def sequencer(event: Event) -> str:
    """Returns the event's hexadecimal sequencer. Later changes in a bucket have greater values."""
    return f"{event.sequence:018X}"


def event_message(bucket: str, event: Event, region: str) -> bytes:
    """Returns the message for an event."""
    origin = event.origin
    group = event.name.partition(":")[0]
    details: dict[str, object] = {"key": quote_plus(event.key, safe="/")}
    if group == "ObjectCreated":
        details["size"] = event.size
    if event.etag and not group.startswith(("ObjectRemoved", "Lifecycle")):
        details["eTag"] = event.etag
    if event.version_id not in (None, NULL_VERSION):
        details["versionId"] = f"{event.version_id:016x}"
    details["sequencer"] = sequencer(event)
    record = {
        "eventVersion": "2.1" if group in ("ObjectCreated", "ObjectRemoved") else "2.3",
        "eventSource": "aws:s3",
        "awsRegion": region,
        "eventTime": format_iso_time(origin.time_ms),
        "eventName": event.name,
        "userIdentity": {"principalId": origin.principal},
        "requestParameters": {"sourceIPAddress": origin.source_address},
        "responseElements": {"x-amz-request-id": origin.request_id, "x-amz-id-2": origin.request_id},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": event.rule_id,
            "bucket": {
                "name": bucket,
                "ownerIdentity": {"principalId": event.bucket_owner},
                "arn": f"arn:aws:s3:::{bucket}",
            },
            "object": details,
        },
    }
    return json.encode({"Records": [record]})


def validation_message(bucket: str, now_ms: int, request_id: str) -> bytes:
    """Returns the `s3:TestEvent` message, which a target receives when it is configured."""
    fields = {"Service": "Amazon S3", "Event": "s3:TestEvent", "Time": format_iso_time(now_ms), "Bucket": bucket}
    return json.encode({**fields, "RequestId": request_id, "HostId": request_id})
