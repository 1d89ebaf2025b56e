"""Makes a thumbnail of each photo that is uploaded to the bucket `album`: `pip install boto3 pillow`

    orrery up --detach --services objects,scheduler,gateway,registry && eval "$(orrery env)"
    python examples/thumbnails.py &
    aws s3 cp cat.jpg s3://album/photos/

The bucket sends an event to a queue for each upload. A daily schedule sends a message to the same queue, on which the
worker deletes the thumbnails of deleted photos. Both tasks are idempotent, because a message can arrive twice.
"""

import io
import json
import os
from contextlib import suppress
from urllib.parse import unquote_plus

import boto3
from PIL import Image

BUCKET = "album"
SIZE = (128, 128)

# The gateway serves all AWS APIs at one address.
s3, sqs, scheduler = (
    boto3.client(name, endpoint_url=os.environ["ORRERY_GATEWAY_URL"]) for name in ("s3", "sqs", "scheduler")
)


def set_up() -> str:
    """Creates the bucket, the queue and the schedule. Returns the URL of the queue."""
    url = sqs.create_queue(QueueName="thumbnails")["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    with suppress(s3.exceptions.BucketAlreadyOwnedByYou):
        s3.create_bucket(Bucket=BUCKET)
    # Without the filter, each thumbnail would cause another event.
    photos = {"Key": {"FilterRules": [{"Name": "prefix", "Value": "photos/"}]}}
    rule = {"QueueArn": arn, "Events": ["s3:ObjectCreated:*"], "Filter": photos}
    s3.put_bucket_notification_configuration(Bucket=BUCKET, NotificationConfiguration={"QueueConfigurations": [rule]})
    with suppress(scheduler.exceptions.ConflictException):
        scheduler.create_schedule(
            Name="thumbnail-cleanup",
            ScheduleExpression="rate(1 day)",
            FlexibleTimeWindow={"Mode": "OFF"},
            Target={"Arn": arn, "RoleArn": "arn:aws:iam::000000000000:role/unused", "Input": '{"cleanup": true}'},
        )
    return str(url)


def make_thumbnail(key: str) -> None:
    try:
        photo = s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()
    except s3.exceptions.NoSuchKey:
        return
    output = io.BytesIO()
    try:
        image = Image.open(io.BytesIO(photo))
        image.thumbnail(SIZE)
        image.convert("RGB").save(output, "JPEG")
    except (OSError, Image.DecompressionBombError) as error:
        print(f"skipped {key}: {error}", flush=True)
        return
    name = key.removeprefix("photos/")
    s3.put_object(Bucket=BUCKET, Key=f"thumbnails/{name}", Body=output.getvalue(), ContentType="image/jpeg")
    print(f"made thumbnails/{name}", flush=True)


def list_names(prefix: str) -> set[str]:
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=prefix)
    return {item["Key"].removeprefix(prefix) for page in pages for item in page.get("Contents", [])}


def clean_up() -> None:
    for name in list_names("thumbnails/") - list_names("photos/"):
        s3.delete_object(Bucket=BUCKET, Key=f"thumbnails/{name}")
        print(f"deleted thumbnails/{name}", flush=True)


def main() -> None:
    url = set_up()
    print("waiting for photos", flush=True)
    while True:
        for message in sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20).get("Messages", []):
            body = json.loads(message["Body"])
            if body.get("cleanup"):
                clean_up()
            for record in body.get("Records", []):  # The test event has no records.
                make_thumbnail(unquote_plus(record["s3"]["object"]["key"]))
            sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])


if __name__ == "__main__":
    main()
