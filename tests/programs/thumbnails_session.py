"""Uploads and deletes a photo while the thumbnail example runs. All requests go through the gateway."""

import io
import json
import os
import threading
import time
import urllib.request

import boto3
from botocore.exceptions import ClientError
from PIL import Image

from examples import thumbnails as example

s3 = example.s3
BUCKET = example.BUCKET


def until(condition):
    """Returns the first true result. The gateway responds with 503 until it has found the services."""
    while True:
        try:
            if result := condition():
                return result
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] < 500:
                raise
        time.sleep(0.2)


until(example.set_up)
threading.Thread(target=until, args=(example.main,), daemon=True).start()
photo = io.BytesIO()
Image.new("RGB", (640, 320), "red").save(photo, "PNG")
until(lambda: s3.put_object(Bucket=BUCKET, Key="photos/my cat.png", Body=photo.getvalue()))
until(lambda: example.list_names("thumbnails/") == {"my cat.png"})
link = s3.generate_presigned_url("get_object", {"Bucket": BUCKET, "Key": "thumbnails/my cat.png"})
with urllib.request.urlopen(link) as response:
    assert Image.open(io.BytesIO(response.read())).size == (128, 64)

until(lambda: s3.delete_object(Bucket=BUCKET, Key="photos/my cat.png"))
schedule = until(lambda: example.scheduler.get_schedule(Name="thumbnail-cleanup"))
fields = {name: schedule[name] for name in ("Name", "FlexibleTimeWindow", "Target")}
until(lambda: example.scheduler.update_schedule(**fields, ScheduleExpression="at(2020-01-01T00:00:00)"))
until(lambda: not example.list_names("thumbnails/"))

sts = boto3.client("sts", endpoint_url=os.environ["ORRERY_GATEWAY_URL"])
print(json.dumps({"caller": until(sts.get_caller_identity)["Arn"]}))
