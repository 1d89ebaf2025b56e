"""The operations on a bucket's notification configuration, and the steps that it adds to a write.

Whether a topic name means an SNS topic or a topic of the broker is decided when it enters the configuration. The name
keeps that meaning while any rule of the bucket uses it. A new name gets ServiceUnavailable while the cluster may have
the notifications service and none of its nodes is reachable.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import TypeVar

from msgspec.structs import replace

from cluster.aws.regions import SEPARATE_REGIONS, arn_region, plain_name, qualify
from cluster.delivery import DeliveryFailed, HttpTarget, SnsTarget, TopicTarget
from cluster.delivery.targets import without_region
from cluster.delivery.waiting import wait_for_deliveries
from services.objects.api.s3.operation import ResourceLevel, S3Operation, S3Request, S3Response, xml_response
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.buckets import GetBucket, SetBucketSetting
from services.objects.metadata.event_origins import attach_origin
from services.objects.metadata.events import EventOrigin, ListBacklogs, ReadEvents
from services.objects.metadata.interface import Command
from services.objects.notifications.configuration import (
    ROOT,
    SETTING,
    Rule,
    configuration_elements,
    decode_rules,
    encode_rules,
    parse_configuration,
)
from services.objects.notifications.messages import validation_message

ResultT = TypeVar("ResultT")
VALIDATION_S_MAX = 10.0
SNS_SUBJECT = "Amazon S3 Notification"


async def with_origin(call: S3Request, command: Command[ResultT], operation: str = "") -> Command[ResultT]:
    """Returns `command` with the request's details for its event, or unchanged if the bucket has no notifications."""
    bucket = await call.find_bucket()
    if SETTING not in bucket.settings:
        return command
    call.awaits_events = call.store.immediate_delivery
    address = call.http.peer.rpartition(":")[0].strip("[]")
    return attach_origin(command, EventOrigin(call.store.now_ms(), call.owner, address, call.request_id, operation))


async def wait_for_events(call: S3Request) -> None:
    """Waits for a limited time until the events of a successful write have been delivered, except to webhooks.

    A webhook may be served by the writer, which cannot respond while it waits.
    """
    metadata = call.store.metadata

    async def oldest_times_ms() -> list[int]:
        times_ms = []
        for backlog in await metadata.query(ListBacklogs(bucket=call.bucket)):
            if backlog.bucket == call.bucket and not isinstance(backlog.target, HttpTarget):
                _, events = await metadata.query(ReadEvents(bucket=call.bucket, backlog_id=backlog.id, limit=1))
                times_ms += [event.origin.time_ms for event in events]
        return times_ms

    with suppress(S3Error):
        await wait_for_deliveries(oldest_times_ms, call.store.now_ms())


async def _get_configuration(call: S3Request) -> S3Response:
    bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
    return xml_response(ROOT, configuration_elements(decode_rules(bucket.settings.get(SETTING))))


async def _put_configuration(call: S3Request) -> S3Response:
    store = call.store
    rules = parse_configuration(await call.read_document(), lambda: store.random.bytes(16).hex())
    rules = await _resolve_topics(call, rules)
    if rules and not await store.supports(SEPARATE_REGIONS):
        rules = tuple(replace(rule, target=without_region(rule.target)) for rule in rules)
    for rule in rules:
        if not store.may_send(call.requester, rule.target):
            call.denial = f"write {rule.target!r}"  # `may_send` has written the audit entry.
            raise S3Error(ErrorCode.ACCESS_DENIED, f"The user may not write to {rule.target!r}.")
        if isinstance(rule.target, SnsTarget) and rule.target.is_fifo:
            text = "FIFO SNS topics are not supported."
            raise S3Error(ErrorCode.INVALID_ARGUMENT, text, ArgumentName="Topic", ArgumentValue=rule.destination)
    if call.headers.get("x-amz-skip-destination-validation", "").lower() != "true":
        rule_by_target = {rule.target: rule for rule in rules}
        errors = await asyncio.gather(*(_send_test_event(call, rule) for rule in rule_by_target.values()))
        for error in errors:
            if error is not None:
                raise error
        await call.reject_if_bucket_recreated()
    await store.metadata.propose(SetBucketSetting(bucket=call.bucket, name=SETTING, document=encode_rules(rules)))
    return S3Response()


async def _resolve_topics(call: S3Request, rules: Sequence[Rule]) -> tuple[Rule, ...]:
    """Returns `rules`, in which a broker topic is replaced by the SNS topic of the same name if there is one.

    A name that the bucket's current configuration uses keeps its meaning. Raises S3Error.
    """
    references = {
        rule.destination: qualify(arn_region(rule.destination), rule.target.name)
        for rule in rules
        if isinstance(rule.target, TopicTarget)
    }
    sender = call.store.sender
    if not references or sender is None:
        return tuple(rules)
    bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
    is_sns: dict[str, bool] = {}
    for current_rule in decode_rules(bucket.settings.get(SETTING)):
        if isinstance(current_rule.target, TopicTarget | SnsTarget):
            is_sns[plain_name(current_rule.target.name)] = isinstance(current_rule.target, SnsTarget)
    unknown = [reference for reference in references.values() if plain_name(reference) not in is_sns]
    if unknown:
        lookups = (sender.has_sns_topic(reference, VALIDATION_S_MAX) for reference in unknown)
        results = await asyncio.gather(*lookups, return_exceptions=True)
        for name, result in zip(map(plain_name, unknown), results, strict=True):
            if isinstance(result, DeliveryFailed):
                text = f"Cannot determine whether {name} is an SNS topic: {result}"
                raise S3Error(ErrorCode.SERVICE_UNAVAILABLE, text) from result
            if isinstance(result, BaseException):
                raise result
            is_sns[name] = is_sns.get(name, False) or result
        await call.reject_if_bucket_recreated()

    def resolve(rule: Rule) -> Rule:
        if isinstance(rule.target, TopicTarget) and is_sns[rule.target.name]:
            return replace(rule, target=SnsTarget(references[rule.destination], SNS_SUBJECT))
        return rule

    return tuple(map(resolve, rules))


async def _send_test_event(call: S3Request, rule: Rule) -> S3Error | None:
    """Returns the error for the client if the rule's target does not accept the test event."""
    if call.store.sender is None:
        return S3Error(ErrorCode.NOT_IMPLEMENTED)
    message = validation_message(call.bucket, call.store.now_ms(), call.request_id)
    try:
        async with asyncio.timeout(2 * VALIDATION_S_MAX):  # A webhook may first wait for a slot.
            await call.store.sender.send(rule.target, call.request_id, message, VALIDATION_S_MAX)
    except TimeoutError:
        return S3Error(ErrorCode.SERVICE_UNAVAILABLE, "Too many webhook requests are in progress.")
    except DeliveryFailed as error:
        if error.retryable and not isinstance(rule.target, HttpTarget):
            service = "notifications service" if isinstance(rule.target, SnsTarget) else "broker"
            return S3Error(ErrorCode.SERVICE_UNAVAILABLE, f"The {service} is unavailable: {error}")
        text = "Unable to validate the following destination configurations"
        return S3Error(ErrorCode.INVALID_ARGUMENT, text, ArgumentName1=rule.destination, ArgumentValue1=str(error))
    return None


OPERATIONS = tuple(
    S3Operation(
        f"{verb}BucketNotificationConfiguration",
        verb.upper(),
        ResourceLevel.BUCKET,
        f"s3:{verb}BucketNotification",
        respond,
        SETTING,
    )
    for verb, respond in (("Get", _get_configuration), ("Put", _put_configuration))
)
