"""Tests the notification configuration, and the events that S3 operations record."""

import asyncio
import json
import random
from contextlib import suppress
from types import SimpleNamespace

import pytest

from cluster.delivery import DeliveryFailed, QueueTarget, waiting
from runtime.real import SystemClock, SystemRandomness
from services.objects.errors import S3Error
from services.objects.expirer import LifecycleExpirer
from services.objects.metadata import events, keys
from services.objects.metadata.events import ListBacklogs, ReadEvents, RemoveEvents
from services.objects.metadata.objects import PutObject
from services.objects.notifications import notifier
from services.objects.notifications.configuration import decode_rules, encode_rules, parse_configuration
from services.objects.notifications.messages import event_message
from services.objects.records import InlineData, Version
from tests.unit.services.objects.api.s3.client import S3Client
from tests.waiting import until

TARGET = "/bkt?notification"
ARN = "arn:aws:sqs:us-east-1:000000000000:"
ALL = ("ObjectCreated:*", "ObjectRemoved:*", "ObjectTagging:*", "ObjectAcl:Put", "LifecycleExpiration:*")
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def rule(queue=f"{ARN}jobs", names=ALL, **filters):
    rules = "".join(f"<FilterRule><Name>{k}</Name><Value>{v}</Value></FilterRule>" for k, v in filters.items())
    selected = "".join(f"<Event>s3:{name}</Event>" for name in names)
    fields = f"<Queue>{queue}</Queue>{selected}<Filter><S3Key>{rules}</S3Key></Filter>"
    return f"<QueueConfiguration>{fields}</QueueConfiguration>"


def document(*rules):
    return f"<NotificationConfiguration>{''.join(rules)}</NotificationConfiguration>".encode()


class FakeSender:
    """Accepts messages, except for the queues in `dead`."""

    def __init__(self):
        self.dead = set()
        self.received = []

    async def send(self, target, _message_id, body, _timeout_s):
        name = target.name.removeprefix("us-east-1:")
        if name in self.dead:
            raise DeliveryFailed("NOT_FOUND", retryable=False, is_target_missing=True)
        self.received.append((name, json.loads(body)))


@pytest.fixture
def sender(handler):
    sender = FakeSender()
    handler._store = handler._store._replace(sender=sender)
    return sender


@pytest.fixture
def metadata(handler):
    return handler._store.metadata


async def pending(metadata):
    """Returns the records of the pending events."""
    found = []
    for backlog in await metadata.query(ListBacklogs()):
        found += (await metadata.query(ReadEvents(backlog_id=backlog.id, limit=100)))[1]
    return [json.loads(event_message("bkt", event, "us-east-1"))["Records"][0] for event in found]


async def test_configuration_is_validated_with_a_test_event_and_returned(s3, sender):
    assert (await s3("PUT", TARGET, document(rule(prefix="a/")))).status == 200
    assert [(name, body["Event"]) for name, body in sender.received] == [("jobs", "s3:TestEvent")]
    stored = await s3("GET", TARGET)
    assert b"<FilterRule><Name>Prefix</Name><Value>a/</Value></FilterRule>" in stored.body
    sender.dead.add("jobs")
    assert (await s3("PUT", TARGET, stored.body)).code == "InvalidArgument"
    assert (await s3("PUT", TARGET, stored.body, x_amz_skip_destination_validation="true")).status == 200
    assert (await s3("GET", TARGET)).body == stored.body
    assert (await s3("PUT", TARGET, document())).status == 200
    assert not (await s3("GET", TARGET)).xml("NotificationConfiguration").children


@pytest.mark.parametrize(
    ("rules", "code"),
    [
        ([rule("jobs")], "InvalidArgument"),
        ([rule(f"{ARN}jobs.fifo")], "InvalidArgument"),
        ([rule("http://")], "InvalidArgument"),
        ([rule(names=["ObjectCreated:Get"])], "InvalidArgument"),
        ([rule(names=[])], "MalformedXML"),
        ([rule(infix="a")], "InvalidArgument"),
        ([rule(prefix="a", Prefix="b")], "InvalidArgument"),
        ([rule(prefix="a"), rule(names=["ObjectCreated:Put"], prefix="ab", suffix=".jpg")], "InvalidArgument"),
        ([rule(prefix=f"{number}/") for number in range(101)], "InvalidArgument"),
        (["<EventBridgeConfiguration/>"], "NotImplemented"),
    ],
)
async def test_invalid_configurations_are_rejected(s3, sender, rules, code):
    assert (await s3("PUT", TARGET, document(*rules))).code == code
    assert not sender.received


async def test_configuration_needs_permission(s3, sender, handler):
    store = handler._store
    handler._store = store._replace(may_send=lambda _user, target: target != QueueTarget("us-east-1:jobs"))
    assert (await s3("PUT", TARGET, document(rule()))).code == "AccessDenied"
    assert not sender.received


def test_damaged_documents_raise_only_s3_errors():
    source = random.Random(1)
    valid = document(rule(prefix="a"), rule("http://hook/x", prefix="b"))
    for _ in range(1000):
        damaged = bytearray(valid)
        damaged[source.randrange(len(valid))] = source.choice(b"<>/:%[*a0 \xff")
        with suppress(S3Error):
            rules = parse_configuration(bytes(damaged), lambda: str(source.random()))
            assert decode_rules(encode_rules(rules)) == rules


async def test_each_change_records_one_event(s3, sender, metadata):
    await s3("PUT", TARGET, document(rule(suffix=".jpg")))
    put = await s3("PUT", "/bkt/a%20b.jpg", b"abc")
    await s3("PUT", "/bkt/filtered.png", b"abc")
    assert (await s3("PUT", "/bkt/a%20b.jpg", b"abc", if_none_match="*")).status == 412
    await s3("PUT", "/bkt/c.jpg", x_amz_copy_source="/bkt/filtered.png")
    upload = (await s3("POST", "/bkt/m.jpg?uploads")).xml("InitiateMultipartUploadResult").child_text("UploadId")
    etag = (await s3("PUT", f"/bkt/m.jpg?partNumber=1&uploadId={upload}", b"x")).headers["etag"]
    parts = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    for _ in range(2):
        body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
        await s3("POST", f"/bkt/m.jpg?uploadId={upload}", body)
    form = (
        b'--b\r\nContent-Disposition: form-data; name="key"\r\n\r\nf.jpg\r\n'
        b'--b\r\nContent-Disposition: form-data; name="file"; filename="f"\r\n\r\nx\r\n--b--\r\n'
    )
    await s3("PUT", "/bkt?acl", x_amz_acl="public-read-write")
    await s3("POST", "/bkt", form, content_type="multipart/form-data; boundary=b")
    await s3("PUT", "/bkt/c.jpg?tagging", b"<Tagging><TagSet/></Tagging>")
    await s3("DELETE", "/bkt/c.jpg?tagging")
    await s3("PUT", "/bkt/c.jpg?acl", x_amz_acl="private")
    await s3("POST", "/bkt?delete", b"<Delete><Object><Key>c.jpg</Key></Object></Delete>")
    await s3("PUT", "/bkt?versioning", VERSIONING)
    marker = await s3("DELETE", "/bkt/m.jpg")
    expire = "<Rule><Prefix>f.</Prefix><Status>Enabled</Status><Expiration><Days>1</Days></Expiration></Rule>"
    await s3("PUT", "/bkt?lifecycle", f"<LifecycleConfiguration>{expire}</LifecycleConfiguration>".encode())
    later = SimpleNamespace(wall_s=lambda: SystemClock().wall_s() + 3 * 86_400, monotonic_s=lambda: 0)
    await LifecycleExpirer(metadata, later, lambda _: True, 86_400).scan_buckets()

    records = await pending(metadata)
    assert [record["eventName"] for record in records] == [
        "ObjectCreated:Put", "ObjectCreated:Copy", "ObjectCreated:CompleteMultipartUpload", "ObjectCreated:Post",
        "ObjectTagging:Put", "ObjectTagging:Delete", "ObjectAcl:Put", "ObjectRemoved:Delete",
        "ObjectRemoved:DeleteMarkerCreated", "LifecycleExpiration:DeleteMarkerCreated",
    ]  # fmt: skip
    objects = [record["s3"]["object"] for record in records]
    sequencers = [each.pop("sequencer") for each in objects]
    assert sequencers == sorted(set(sequencers))
    assert objects[0] == {"key": "a+b.jpg", "size": 3, "eTag": put.headers["etag"].strip('"')}
    assert objects[-2] == {"key": "m.jpg", "versionId": marker.headers["x-amz-version-id"]}
    assert records[0]["responseElements"]["x-amz-request-id"] == put.headers["x-amz-request-id"]


async def test_stored_formats_and_commands_without_origin(s3, sender, metadata):
    configured = rule(names=["ObjectCreated:*"]).replace("<Queue>", "<Id>i</Id><Queue>")
    await s3("PUT", TARGET, document(configured))
    version = Version(modified_ms=5, owner="root", size=1, etag="e", content=InlineData(b"x"))
    sequence = (await metadata.propose(PutObject(bucket="bkt", key="k", version=version))).sequence
    (backlog,) = await metadata.query(ListBacklogs())
    state = metadata.shards[0].machine.state
    number = bytes([sequence])
    assert state.get(keys.event(backlog.id, sequence)) == (
        b"\x01\x99" + number + b"\xb1ObjectCreated:Put\xa1i\x95\x05\xa0\xa0\xa0\xa0\xa4root\xa1k\xc0\x01\xa1e"
    )
    queue = b"\x82\xa4type\xa5queue\xa4name\xaeus-east-1:jobs"
    assert state.get(keys.backlog(backlog.id)) == (
        b"\x01\x96\xc4\x10" + backlog.id + b"\xa3bkt" + queue + number + b"\x01\x00"
    )
    assert state.get_bucket("bkt").settings["notification"] == (
        b"\x01\x91\x85\xa2id\xa1i\xa7element\xb2QueueConfiguration\xabdestination\xd9\x27"
        + f"{ARN}jobs".encode()
        + b"\xa6target"
        + queue
        + b"\xa6events\x91\xb2s3:ObjectCreated:*"
    )
    for _ in range(2):
        await metadata.propose(RemoveEvents(backlog_id=backlog.id, sequences=[sequence], first_sequence=sequence + 1))
    assert not [*state.scan(b"e", b"f"), *state.scan(b"q", b"r")]


async def test_a_dead_target_is_bounded_and_blocks_no_other(s3, sender, metadata, monkeypatch):
    monkeypatch.setattr(events, "BACKLOG_EVENTS_MAX", 3)
    monkeypatch.setattr(notifier, "REMOVED_TARGET_AGE_S_MAX", 0)
    monkeypatch.setattr(notifier, "BACKOFF", notifier.Backoff(0.01, 0.01))
    await s3("PUT", TARGET, document(rule(f"{ARN}dead", prefix="d"), rule(prefix="j")))
    sender.dead.add("dead")
    sender.received.clear()
    runtime = SimpleNamespace(clock=SystemClock(), random=SystemRandomness())
    delivery = notifier.Notifier(metadata, sender, runtime, "us-east-1")

    def gauges():
        values = {metric.name: metric.samples[0].value for metric in delivery.collect()}
        return values["orrery_objects_events_pending"], values["orrery_objects_events_dropped"]

    task = asyncio.create_task(delivery.run(metadata.shards[0]))
    try:
        for key in ("d1", "d2", "d3", "d4", "d5", "j1"):
            await s3("PUT", f"/bkt/{key}", b"x")
        await until(lambda: len(sender.received) == 1 and gauges() == (3, 2))
        await s3("PUT", TARGET, document())
        await until(lambda: gauges() == (0, 0))
        assert await pending(metadata) == []
    finally:
        task.cancel()
        await asyncio.wait([task])


async def test_events_of_deleted_bucket_are_discarded_if_the_queue_is_missing(s3, sender, metadata, monkeypatch):
    monkeypatch.setattr(notifier, "BACKOFF", notifier.Backoff(0.01, 0.01))
    await s3("PUT", TARGET, document(rule()))
    sender.dead.add("jobs")
    await s3("PUT", "/bkt/first", b"x")
    await s3("DELETE", "/bkt/first")
    runtime = SimpleNamespace(clock=SystemClock(), random=SystemRandomness())
    delivery = notifier.Notifier(metadata, sender, runtime, "us-east-1")
    task = asyncio.create_task(delivery.run(metadata.shards[0]))
    try:
        await until(lambda: delivery._results["failed"] > 4)
        assert len(await pending(metadata)) == 2, "the events of an existing bucket wait for the queue"
        assert (await s3("DELETE", "/bkt")).status == 204
        await until(lambda: delivery._results["discarded"] == 2)
        assert await pending(metadata) == []
    finally:
        task.cancel()
        await asyncio.wait([task])


async def test_rejected_events_block_no_others_and_are_retried(s3, sender, metadata, monkeypatch):
    monkeypatch.setattr(notifier, "BATCH_EVENTS", 2)
    monkeypatch.setattr(notifier, "BACKOFF", notifier.Backoff(0.01, 0.01))
    await s3("PUT", TARGET, document(rule()))
    rejected = {"a", "b", "d"}
    received = []

    async def send(_target, _message_id, body, _timeout_s):
        if (key := json.loads(body)["Records"][0]["s3"]["object"]["key"]) in rejected:
            raise DeliveryFailed("HTTP 400", retryable=False)
        received.append(key)

    sender.send = send
    for key in "abcdefg":
        await s3("PUT", f"/bkt/{key}", b"x")
    runtime = SimpleNamespace(clock=SystemClock(), random=SystemRandomness())
    machine = metadata.shards[0].machine
    delivery = notifier.Notifier(metadata, sender, runtime, "us-east-1")
    task = asyncio.create_task(delivery.run(metadata.shards[0]))
    try:
        await until(lambda: sorted(received) == [*"cefg"])
        rejected.clear()
        await until(lambda: sorted(received) == [*"abcdefg"] and not ListBacklogs().answer(machine.state))
    finally:
        task.cancel()
        await asyncio.wait([task])


async def test_an_event_has_the_region_of_its_bucket(handler, sender, metadata):
    s3 = S3Client(handler, region="eu-west-1")
    await s3("PUT", "/bkt")
    await s3("PUT", TARGET, document(rule()), x_amz_skip_destination_validation="true")
    await s3("PUT", "/bkt/a", b"x")
    runtime = SimpleNamespace(clock=SystemClock(), random=SystemRandomness())
    task = asyncio.create_task(notifier.Notifier(metadata, sender, runtime, "us-east-1").run(metadata.shards[0]))
    try:
        await until(lambda: sender.received)
        assert sender.received[0][1]["Records"][0]["awsRegion"] == "eu-west-1"
    finally:
        task.cancel()
        await asyncio.wait([task])


@pytest.mark.parametrize("is_queue_deleted", [False, True])
async def test_with_immediate_delivery_a_write_waits_for_its_event_for_a_limited_time(
    s3, sender, handler, metadata, monkeypatch, is_queue_deleted
):
    handler._store = handler._store._replace(immediate_delivery=True)
    await s3("PUT", TARGET, document(rule()))
    sender.received.clear()
    if is_queue_deleted:
        sender.dead.add("jobs")
        monkeypatch.setattr(waiting, "WAIT_MS_MAX", 20)
    runtime = SimpleNamespace(clock=SystemClock(), random=SystemRandomness())
    task = asyncio.create_task(notifier.Notifier(metadata, sender, runtime, "us-east-1").run(metadata.shards[0]))
    try:
        for count, (method, status) in enumerate([("PUT", 200), ("DELETE", 204)], 1):
            assert (await s3(method, "/bkt/key", b"data" if method == "PUT" else b"")).status == status
            assert len(sender.received) == (0 if is_queue_deleted else count)
    finally:
        task.cancel()
        await asyncio.wait([task])
