"""The inputs of the SQS operations. A required string defaults to empty, and the operation reports it as missing."""

from msgspec import Struct, field

from cluster.aws.regions import plain_name
from services.broker.api.sqs.request import SqsRequest


class Call(Struct, frozen=True):
    """The context of a request."""

    caller: SqsRequest
    origin: str
    """The scheme and host that the client used. Queue URLs start with it."""
    trace_header: str
    region: str = ""
    """The region of the signature, or empty."""

    def allows(self, action: str, queue: str) -> bool:
        """Returns whether the caller may perform `action` (`read`, `write` or `admin`) on a queue."""
        return self.caller.allows(action, plain_name(queue) or None, "queue")

    def require(self, action: str, queue: str) -> None:
        """Raises AccessDenied unless the caller may perform `action` on a queue."""
        self.caller.require(action, plain_name(queue) or None, "queue")


class Input(Struct, frozen=True, forbid_unknown_fields=True, rename="pascal"):
    """The base class of inputs and of their parts."""


class QueueInput(Input, frozen=True):
    """The input of an operation on one queue."""

    queue_url: str = ""


class CreateQueue(Input, frozen=True):
    """The input of CreateQueue."""

    queue_name: str = ""
    attributes: dict[str, str] = {}
    tags: dict[str, str] = field(default_factory=dict, name="tags")


class GetQueueUrl(Input, frozen=True):
    """The input of GetQueueUrl."""

    queue_name: str = ""
    owner: str = field(default="", name="QueueOwnerAWSAccountId")


class ListQueues(Input, frozen=True):
    """The input of ListQueues."""

    queue_name_prefix: str = ""
    next_token: str = ""
    max_results: int | None = None


class ListDeadLetterSourceQueues(QueueInput, frozen=True):
    """The input of ListDeadLetterSourceQueues."""

    next_token: str = ""
    max_results: int | None = None


class GetQueueAttributes(QueueInput, frozen=True):
    """The input of GetQueueAttributes."""

    attribute_names: list[str] = []


class SetQueueAttributes(QueueInput, frozen=True):
    """The input of SetQueueAttributes."""

    attributes: dict[str, str] = {}


class TagQueue(QueueInput, frozen=True):
    """The input of TagQueue."""

    tags: dict[str, str] = {}


class UntagQueue(QueueInput, frozen=True):
    """The input of UntagQueue."""

    tag_keys: list[str] = []


class RemovePermission(QueueInput, frozen=True):
    """The input of RemovePermission."""

    label: str = ""


class AddPermission(RemovePermission, frozen=True):
    """The input of AddPermission."""

    accounts: list[str] = field(default_factory=list, name="AWSAccountIds")
    actions: list[str] = []


class AttributeValue(Input, frozen=True):
    """The value of a message attribute. SQS reserves the list fields, which some SDKs send empty."""

    data_type: str = ""
    string_value: str | None = None
    binary_value: bytes | None = None
    string_list_values: tuple[()] | None = None
    binary_list_values: tuple[()] | None = None


class OutgoingMessage(Input, frozen=True):
    """The fields that SendMessage and an entry of SendMessageBatch share."""

    message_body: str = ""
    delay_seconds: int | None = None
    message_attributes: dict[str, AttributeValue] = {}
    message_system_attributes: dict[str, AttributeValue] = {}
    message_deduplication_id: str | None = None
    message_group_id: str | None = None


class SendMessage(OutgoingMessage, frozen=True):
    """The input of SendMessage."""

    queue_url: str = ""


class SendEntry(OutgoingMessage, frozen=True):
    """An entry of SendMessageBatch."""

    id: str = ""


class SendMessageBatch(QueueInput, frozen=True):
    """The input of SendMessageBatch."""

    entries: list[SendEntry] = []


class ReceiveMessage(QueueInput, frozen=True):
    """The input of ReceiveMessage."""

    attribute_names: list[str] = []
    message_system_attribute_names: list[str] = []
    message_attribute_names: list[str] = []
    max_number_of_messages: int = 1
    visibility_timeout: int | None = None
    wait_time_seconds: int | None = None
    receive_request_attempt_id: str = ""


class DeleteMessage(QueueInput, frozen=True):
    """The input of DeleteMessage."""

    receipt_handle: str = ""


class ChangeMessageVisibility(DeleteMessage, frozen=True):
    """The input of ChangeMessageVisibility."""

    visibility_timeout: int | None = None


class DeleteEntry(Input, frozen=True):
    """An entry of DeleteMessageBatch."""

    id: str = ""
    receipt_handle: str = ""


class VisibilityEntry(DeleteEntry, frozen=True):
    """An entry of ChangeMessageVisibilityBatch."""

    visibility_timeout: int | None = None


class DeleteMessageBatch(QueueInput, frozen=True):
    """The input of DeleteMessageBatch."""

    entries: list[DeleteEntry] = []


class ChangeMessageVisibilityBatch(QueueInput, frozen=True):
    """The input of ChangeMessageVisibilityBatch."""

    entries: list[VisibilityEntry] = []


class StartMessageMoveTask(Input, frozen=True):
    """The input of StartMessageMoveTask."""

    source_arn: str = ""
    destination_arn: str = ""
    max_number_of_messages_per_second: int | None = None


class ListMessageMoveTasks(Input, frozen=True):
    """The input of ListMessageMoveTasks."""

    source_arn: str = ""
    max_results: int = 1


class CancelMessageMoveTask(Input, frozen=True):
    """The input of CancelMessageMoveTask."""

    task_handle: str = ""
