"""GetBucketNotificationConfiguration and PutBucketNotificationConfiguration."""

import asyncio
from typing import TypeVar

from cluster.delivery import DeliveryFailed, HttpTarget
from services.objects.api.s3.operation import ResourceLevel, S3Operation, S3Request, S3Response, xml_response
from services.objects.errors import ErrorCode, S3Error
from services.objects.features import NOTIFICATIONS
from services.objects.metadata.buckets import GetBucket, SetBucketSetting
from services.objects.metadata.event_origins import attach_origin
from services.objects.metadata.events import EventOrigin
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


async def with_origin(call: S3Request, command: Command[ResultT], operation: str = "") -> Command[ResultT]:
    """Returns `command` with the request's details for its event, or unchanged if the bucket has no notifications."""
    if SETTING not in (await call.find_bucket()).settings:
        return command
    address = call.http.peer.rpartition(":")[0].strip("[]")
    return attach_origin(command, EventOrigin(call.store.now_ms(), call.owner, address, call.request_id, operation))


async def _get_configuration(call: S3Request) -> S3Response:
    bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
    return xml_response(ROOT, configuration_elements(decode_rules(bucket.settings.get(SETTING))))


async def _put_configuration(call: S3Request) -> S3Response:
    store = call.store
    rules = parse_configuration(await call.read_document(), lambda: store.random.bytes(16).hex())
    if rules and not await store.supports(NOTIFICATIONS):
        raise S3Error(ErrorCode.NOT_IMPLEMENTED, "Notifications are available once all members have been upgraded.")
    for rule in rules:
        if not store.may_send(call.requester, rule.target):
            call.denial = f"write {rule.target!r}"  # `may_send` has written the audit entry.
            raise S3Error(ErrorCode.ACCESS_DENIED, f"The user may not write to {rule.target!r}.")
    if call.headers.get("x-amz-skip-destination-validation", "").lower() != "true":
        distinct = {rule.target: rule for rule in rules}.values()
        for error in await asyncio.gather(*(_send_test_event(call, rule) for rule in distinct)):
            if error is not None:
                raise error
        await call.reject_if_bucket_recreated()
    await store.metadata.propose(SetBucketSetting(bucket=call.bucket, name=SETTING, document=encode_rules(rules)))
    return S3Response()


async def _send_test_event(call: S3Request, rule: Rule) -> S3Error | None:
    """Returns the error for the client if the rule's target does not accept the test event."""
    if call.store.sender is None:
        return S3Error(ErrorCode.NOT_IMPLEMENTED)
    message = validation_message(call.bucket, call.store.now_ms(), call.request_id)
    try:
        await call.store.sender.send(rule.target, call.request_id, message, VALIDATION_S_MAX)
    except DeliveryFailed as error:
        if error.retryable and not isinstance(rule.target, HttpTarget):
            return S3Error(ErrorCode.SERVICE_UNAVAILABLE, f"The broker is unavailable: {error}")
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
