"""The SQS operations that create, list, configure, tag and delete queues."""

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from cluster.aws.regions import plain_name, qualify
from cluster.replica.commands import CommandRefused
from services.broker.api.sqs import attributes, inputs
from services.broker.api.sqs.denials import ADVICE, has_denial
from services.broker.api.sqs.errors import invalid_parameter, invalid_value, missing_parameter, sqs_error, unavailable
from services.broker.api.sqs.identifiers import (
    authorized_reference,
    queue_arn,
    queue_name,
    queue_url,
    reference_in_arn,
    require_own_account,
)
from services.broker.api.sqs.inputs import Call
from services.broker.node import BrokerNode
from services.broker.queues.commands import DeleteQueue
from services.broker.queues.records import QueueDefinition, tags_error
from services.broker.queues.service import QueueService
from structures.json_values import decode_json_value

RESULTS_MAX = 1000
NAME_CHARACTERS_MAX = 80
_is_name = re.compile(r"[A-Za-z0-9_-]{1,80}").fullmatch

Output = dict[str, Any]


class QueueOperations:
    """The queue operations. Each raises AccessDenied, AwsError, CommandRefused and ReplicaError."""

    def __init__(self, node: BrokerNode, queues: QueueService, *, has_users: bool) -> None:
        self._has_users = has_users
        self._node = node
        self._queues = queues

    async def create_queue(self, call: Call, request: inputs.CreateQueue) -> Output:
        if not (name := request.queue_name):
            raise missing_parameter("QueueName")
        reference = qualify(call.region, name)
        call.require("admin", reference)
        fifo = request.attributes.get("FifoQueue", "").lower() == "true"
        stem = name.removesuffix(".fifo") if fifo else name
        lacks_fifo_suffix = fifo and stem == name
        if len(name) > NAME_CHARACTERS_MAX or not _is_name(stem) or lacks_fifo_suffix:
            raise invalid_parameter(
                "A queue name has 1 to 80 alphanumeric characters, hyphens or underscores. It ends with .fifo if and "
                "only if the attribute FifoQueue is true."
            )
        wanted = attributes.normalize(request.attributes, fifo=fifo)
        await self._reject_new_denial(reference, request.attributes)
        defaults = attributes.new_definition(name, call.region, fifo=fifo)
        definition = _with_tags(attributes.with_attributes(defaults, wanted), request.tags)
        if target_arn := attributes.redrive_target_arn(wanted):
            target = await self._find_dead_letter_queue(call, name, definition, target_arn)
            definition = _with_dead_letter_queue(definition, target)
        if reason := self._node.disk_full_reason():
            raise unavailable(reason)
        queue = await self._queues.define_in_region(reference, definition)
        if attribute := attributes.first_difference(queue.record.definition, wanted):
            message = f"A queue already exists with the same name and a different value for attribute {attribute}"
            raise sqs_error("QueueNameExists", message)
        return {"QueueUrl": queue_url(call, await self._queues.locate(reference))}

    async def _locate(self, call: Call, url: str, action: str) -> str:
        """Returns the stored name of the queue of a URL, if the caller may perform `action` on it."""
        return await self._queues.locate(authorized_reference(call, url, action), is_fresh=action == "admin")

    async def _reject_new_denial(self, reference: str, wanted: dict[str, str]) -> None:
        """Rejects a queue policy with a Deny statement in a cluster with users, because policies are not enforced.

        The policy that the queue already has is accepted, because applications declare their queues at each start.
        """
        if not (self._has_users and wanted.get("Policy")):
            return
        policy = attributes.normalize({"Policy": wanted["Policy"]}, fifo=False)["Policy"]
        if not has_denial(policy):
            return
        with suppress(CommandRefused):
            queue = await self._queues.get_queue(await self._queues.locate(reference))
            if queue.record.attributes.get("Policy") == policy:
                return
        raise sqs_error("InvalidAttributeValue", f"A Deny in a queue policy is not enforced; {ADVICE}.")

    async def _find_dead_letter_queue(self, call: Call, source: str, definition: QueueDefinition, arn: str) -> str:
        """Returns the stored name of the target of a redrive policy, if it is a valid target."""
        reference = reference_in_arn(arn)
        call.require("write", reference)
        name = await self._queues.locate(reference, is_fresh=True)
        policy = attributes.settable_attributes(definition)["RedrivePolicy"]
        try:
            target = (await self._queues.get_queue(name)).record
        except CommandRefused as error:
            elsewhere = self._queues.describe_other_regions(reference)
            raise invalid_value("RedrivePolicy", policy, f"Dead letter target does not exist{elsewhere}.") from error
        if not self._queues.regions.lists(call.region, target.region):
            raise invalid_value("RedrivePolicy", policy, "Dead-letter target must be in same region as the source.")
        if attributes.is_fifo(target.attributes) != attributes.is_fifo(definition.attributes):
            raise invalid_value("RedrivePolicy", policy, "Dead-letter queue must be same type of queue as the source.")
        if not attributes.allows_redrive_from(target.definition, source):
            raise invalid_value("RedrivePolicy", policy, "The target's RedriveAllowPolicy does not allow this queue.")
        return name

    async def get_queue_url(self, call: Call, request: inputs.GetQueueUrl) -> Output:
        if not (name := request.queue_name):
            raise missing_parameter("QueueName")
        reference = qualify(call.region, name)
        _require_any_access(call, reference)
        require_own_account(request.owner, name)
        stored_name = await self._queues.locate(reference)
        await self._queues.get_queue(stored_name)
        return {"QueueUrl": queue_url(call, stored_name)}

    async def list_queues(self, call: Call, request: inputs.ListQueues) -> Output:
        queues = await self._queues.list_queues()
        is_listed = partial(self._queues.regions.lists, call.region)
        in_region = [name for name, queue in queues.items() if is_listed(queue.record.region)]
        names = [name for name in in_region if plain_name(name).startswith(request.queue_name_prefix)]
        page = _page(call, "QueueUrls", names, request)
        return {key: value for key, value in page.items() if value}

    async def list_dead_letter_source_queues(self, call: Call, request: inputs.ListDeadLetterSourceQueues) -> Output:
        name = await self._locate(call, request.queue_url, "read")
        await self._queues.get_queue(name)
        return _page(call, "queueUrls", await self._queues.dead_letter_sources(name), request)

    async def delete_queue(self, call: Call, request: inputs.QueueInput) -> None:
        name = await self._locate(call, request.queue_url, "admin")
        await self._queues.propose(DeleteQueue(name))

    async def purge_queue(self, call: Call, request: inputs.QueueInput) -> None:
        await self._queues.reset(await self._locate(call, request.queue_url, "admin"))

    async def get_queue_attributes(self, call: Call, request: inputs.GetQueueAttributes) -> Output:
        reference = qualify(call.region, queue_name(request.queue_url))
        _require_any_access(call, reference)
        name = await self._queues.locate(reference)
        queue = await self._queues.get_queue(name)
        selected = attributes.select_attributes(name, queue, request.attribute_names, self._node.now_ms())
        return {"Attributes": selected} if selected else {}

    async def set_queue_attributes(self, call: Call, request: inputs.SetQueueAttributes) -> None:
        name = await self._locate(call, request.queue_url, "admin")
        await self._reject_new_denial(name, request.attributes)

        target = ""

        def change(definition: QueueDefinition) -> QueueDefinition:
            wanted = attributes.normalize(request.attributes, fifo=attributes.is_fifo(definition.attributes))
            changed = attributes.with_attributes(definition, wanted)
            return _with_dead_letter_queue(changed, target) if target else changed

        if request.attributes.get("RedrivePolicy"):
            queue = await self._queues.get_queue(name)
            changed = change(queue.record.definition)
            target_arn = attributes.redrive_target_arn(attributes.settable_attributes(changed))
            target = await self._find_dead_letter_queue(call, name, changed, target_arn)
        await self._queues.redefine(name, change)

    async def list_queue_tags(self, call: Call, request: inputs.QueueInput) -> Output:
        name = await self._locate(call, request.queue_url, "read")
        queue = await self._queues.get_queue(name)
        tags = queue.record.tags
        return {"Tags": tags} if tags else {}

    async def tag_queue(self, call: Call, request: inputs.TagQueue) -> None:
        name = await self._locate(call, request.queue_url, "admin")
        await self._queues.redefine(name, lambda definition: _with_tags(definition, definition.tags | request.tags))

    async def untag_queue(self, call: Call, request: inputs.UntagQueue) -> None:
        name = await self._locate(call, request.queue_url, "admin")
        removed = set(request.tag_keys)

        def remove_tags(definition: QueueDefinition) -> QueueDefinition:
            tags = {key: value for key, value in definition.tags.items() if key not in removed}
            return _with_tags(definition, tags)

        await self._queues.redefine(name, remove_tags)

    async def add_permission(self, call: Call, request: inputs.AddPermission) -> None:
        name = await self._locate(call, request.queue_url, "admin")
        if not _is_name(request.label):
            raise invalid_value(
                "Label", request.label, "It has 1 to 80 alphanumeric characters, hyphens or underscores."
            )
        if not request.accounts:
            raise missing_parameter("AWSAccountIds")
        if not request.actions:
            raise missing_parameter("Actions")
        queue = await self._queues.get_queue(name)
        statement = {
            "Sid": request.label,
            "Effect": "Allow",
            "Principal": {"AWS": _one_or_list([f"arn:aws:iam::{account}:root" for account in request.accounts])},
            "Action": _one_or_list([f"SQS:{action}" for action in request.actions]),
            "Resource": queue_arn(name, queue.record.attributes),
        }

        def add(statements: list[Any]) -> list[Any]:
            if any(_has_label(existing, request.label) for existing in statements):
                raise invalid_value("Label", request.label, "Already exists.")
            return [*statements, statement]

        await self._change_statements(name, add)

    async def remove_permission(self, call: Call, request: inputs.RemovePermission) -> None:
        def remove(statements: list[Any]) -> list[Any]:
            remaining = [statement for statement in statements if not _has_label(statement, request.label)]
            if len(remaining) == len(statements):
                raise invalid_value("Label", request.label, "can't find label.")
            return remaining

        await self._change_statements(await self._locate(call, request.queue_url, "admin"), remove)

    async def _change_statements(self, name: str, edit: Callable[[list[Any]], list[Any]]) -> None:
        """Edits the statements of a queue's Policy attribute. A policy without statements is removed."""

        def change(definition: QueueDefinition) -> QueueDefinition:
            text = definition.attributes.get("Policy")
            if text:
                policy = decode_json_value(text)
            else:
                policy = {"Version": "2008-10-17", "Id": f"{queue_arn(name, definition.attributes)}/SQSDefaultPolicy"}
            statements = policy.get("Statement", [])
            policy["Statement"] = edit(statements if isinstance(statements, list) else [statements])
            text = msgspec.json.encode(policy).decode() if policy["Statement"] else ""
            return attributes.with_attributes(definition, attributes.normalize({"Policy": text}, fifo=False))

        await self._queues.redefine(name, change)


def _has_any_access(call: Call, name: str) -> bool:
    return call.allows("read", name) or call.allows("write", name)


def _require_any_access(call: Call, name: str) -> None:
    """Admits consumers and producers, which both look up a queue's URL and attributes."""
    if not _has_any_access(call, name):
        call.require("read", name)


def _with_dead_letter_queue(definition: QueueDefinition, stored_name: str) -> QueueDefinition:
    return replace(definition, policy=replace(definition.policy, dead_letter_queue=stored_name))


def _with_tags(definition: QueueDefinition, tags: dict[str, str]) -> QueueDefinition:
    if reason := tags_error(tags):
        raise invalid_parameter(f"The tags are invalid: {reason}.")
    return replace(definition, tags=tags)


def _page(
    call: Call, key: str, names: Iterable[str], request: inputs.ListQueues | inputs.ListDeadLetterSourceQueues
) -> Output:
    """Returns one page of the URLs of the `names` that the caller may access. The token is the last name."""
    limit = RESULTS_MAX if request.max_results is None else request.max_results
    if not 1 <= limit <= RESULTS_MAX:
        raise invalid_value("MaxResults", limit, f"Must be between 1 and {RESULTS_MAX}.")
    stored_names = {plain_name(name): name for name in names}
    remaining = [name for name in sorted(stored_names) if name > request.next_token and _has_any_access(call, name)]
    output: Output = {key: [queue_url(call, stored_names[name]) for name in remaining[:limit]]}
    if request.max_results is not None and len(remaining) > limit:
        output["NextToken"] = remaining[limit - 1]
    return output


def _one_or_list(values: list[str]) -> str | list[str]:
    return values[0] if len(values) == 1 else values


def _has_label(statement: object, label: str) -> bool:
    return isinstance(statement, dict) and statement.get("Sid") == label
