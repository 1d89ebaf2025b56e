import asyncio
import os

import aioboto3
import arq
import pytest
import s3fs
from arq.connections import RedisSettings
from arq.worker import Worker


async def announce(context, key):
    async with aioboto3.Session().client("s3") as s3, aioboto3.Session().client("sqs") as sqs:
        body = await (await s3.get_object(Bucket="uploads", Key=key))["Body"].read()
        queue = await sqs.get_queue_url(QueueName="events")
        await sqs.send_message(QueueUrl=queue["QueueUrl"], MessageBody=f"{key} has {len(body)} bytes")


async def process_upload(key):
    pool = await arq.create_pool(RedisSettings.from_dsn(os.environ["JOBS_REDIS_URL"]))
    job = await pool.enqueue_job("announce", key)
    await Worker([announce], redis_pool=pool, burst=True, poll_delay=0.01, handle_signals=False).main()
    await job.result(timeout=30)
    await pool.aclose()
    async with aioboto3.Session().client("sqs") as sqs:
        queue = await sqs.get_queue_url(QueueName="events")
        received = await sqs.receive_message(QueueUrl=queue["QueueUrl"], MaxNumberOfMessages=10, WaitTimeSeconds=20)
    return [message["Body"] for message in received["Messages"]]


@pytest.mark.parametrize("name", ["cat", "dog"])
def test_a_worker_announces_an_upload(clean_orrery, name):
    files = s3fs.S3FileSystem(skip_instance_cache=True)
    assert files.ls("uploads") == []
    files.pipe(f"uploads/{name}", b"x" * 100_000)
    assert asyncio.run(process_upload(name)) == [f"{name} has 100000 bytes"]
