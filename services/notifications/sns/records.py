"""The stored records of SNS. Their field names must not change."""

from typing import Any, Literal, TypeAlias

from msgspec import Raw, Struct, json

from cluster.aws.regions import arn_region, plain_name, qualify
from cluster.aws.sts import ACCOUNT_ID
from net.http.url import split_credentials
from runtime import Randomness

DEFAULT_MESSAGE_BYTES_MAX = 256 << 10
MESSAGE_BYTES_MAX = 1 << 20
MessageType: TypeAlias = Literal["Notification", "SubscriptionConfirmation", "UnsubscribeConfirmation"]


class _RedrivePolicy(Struct, rename={"arn": "deadLetterTargetArn"}):
    """The part of a validated policy that deliveries read. Other keys, and earlier duplicates, are not converted."""

    arn: Raw


class Topic(Struct, frozen=True, omit_defaults=True):
    """A topic, without its subscriptions."""

    name: str
    """The stored name, which may include the region. See `cluster.aws.regions`."""
    region: str
    id: str
    """Distinguishes the topic from an earlier one with the same name."""
    attributes: dict[str, str] = {}
    """The attributes that clients have set."""
    tags: dict[str, str] = {}
    revision: int = 0
    """The number of times that the record has been stored."""
    creator: str = ""
    """The name of the user who created the topic. It is empty for the root key."""

    @property
    def arn(self) -> str:
        return f"arn:aws:sns:{self.region}:{ACCOUNT_ID}:{plain_name(self.name)}"

    @property
    def is_fifo(self) -> bool:
        return self.name.endswith(".fifo")

    @property
    def message_bytes_max(self) -> int:
        return int(self.attributes.get("MaximumMessageSize", DEFAULT_MESSAGE_BYTES_MAX))


class Subscriber(Struct, frozen=True, omit_defaults=True):
    """A user with whose grants a subscription's messages are delivered. The fields are those of a `Principal`."""

    name: str
    user_id: str = ""
    generation: int = 0
    role: str = ""


class Subscription(Struct, frozen=True, omit_defaults=True):
    """A subscription. After its deletion, it stays stored until its pending deliveries have finished."""

    id: str
    topic_arn: str
    protocol: str
    endpoint: str
    token: str
    """The secret in the subscription's links."""
    base_url: str
    """The address of the SNS API that the owner used."""
    owner: Subscriber | None = None
    """The user who created the subscription. None stands for the root key."""
    subscribers: tuple[Subscriber | None, ...] = ()
    redrivers: tuple[Subscriber | None, ...] = ()
    """The users who have subscribed the endpoint, and who have named the dead-letter queue, latest first."""
    attributes: dict[str, str] = {}
    state: Literal["pending", "confirmed", "deleted"] = "pending"
    predecessors: tuple[str, ...] = ()
    """The deleted subscriptions of the same FIFO queue, whose backlogs are delivered first."""
    topic_policy: str = ""
    """The topic's DeliveryPolicy when the subscription was deleted, because its backlog can outlive the topic."""
    is_authenticated: bool = False
    """Whether only a signed request can unsubscribe an endpoint that needed a confirmation."""
    revision: int = 0
    qualified_topic: str = ""
    """The stored name of the topic, if that includes the region."""
    has_regional_queues: bool = False
    """Whether the regions in the ARNs of its queues apply. A subscription of release 0.6 keeps the queues it had."""

    @property
    def arn(self) -> str:
        return f"{self.topic_arn}:{self.id}"

    @property
    def topic(self) -> str:
        """The stored name of the topic."""
        return self.qualified_topic or arn_resource(self.topic_arn)

    @property
    def queue(self) -> str:
        """The reference to the queue of an SQS subscription."""
        return self._queue_reference(self.endpoint)

    def _queue_reference(self, arn: str) -> str:
        region = arn_region(arn) if self.has_regional_queues else ""
        return qualify(region, arn_resource(arn))

    @property
    def destination(self) -> tuple[str, str]:
        """The protocol and the endpoint, which are unique in a topic."""
        return self.protocol, self.queue if self.protocol == "sqs" else self.endpoint

    def has_same_destination(self, other: "Subscription") -> bool:
        """Compares the destinations, also if only one of the two has regional queues."""
        has_same_endpoint = (self.protocol, self.endpoint) == (other.protocol, other.endpoint)
        return has_same_endpoint or self.destination == other.destination

    @property
    def is_http(self) -> bool:
        return self.protocol in ("http", "https")

    @property
    def is_raw(self) -> bool:
        return self.attributes.get("RawMessageDelivery") == "true"

    @property
    def dead_letter_queue(self) -> str:
        """The reference to the queue in the redrive policy, or an empty string."""
        policy = self.attributes.get("RedrivePolicy")
        if not policy:
            return ""
        encoded_arn = json.decode(policy, type=_RedrivePolicy).arn
        return self._queue_reference(json.decode(encoded_arn, type=str))

    @property
    def shown_endpoint(self) -> str:
        """The endpoint without the password of a URL."""
        url, credentials = split_credentials(self.endpoint)
        if not credentials:
            return url
        user = credentials.partition(":")[0]
        return url.replace("://", f"://{user}:****@", 1)


class Resource(Struct, frozen=True):
    """A platform application `app/PLATFORM/NAME`, its `endpoint/PLATFORM/NAME/ID`, or the SMS settings `sms`."""

    path: str
    arn: str
    attributes: dict[str, str]

    @property
    def application(self) -> str:
        """The path of an endpoint's application, or an empty string."""
        if "Token" not in self.attributes:  # Only an endpoint has one.
            return ""
        parent, _, _ = self.path.rpartition("/")
        return "app" + parent.removeprefix("endpoint")

    def has_same_token(self, other: "Resource") -> bool:
        """Returns whether both are endpoints of one application for the same device."""
        return (
            other.attributes.get("Token", "") == self.attributes.get("Token") and other.application == self.application
        )


class Message(Struct, frozen=True, omit_defaults=True):
    """A message, which is stored once for all of its deliveries."""

    id: str
    time_ms: int
    text: str
    texts: dict[str, str] = {}
    """The texts that replace `text` for single protocols."""
    subject: str = ""
    attributes: dict[str, tuple[str, Any]] = {}
    """The data type and the value of each attribute. msgspec has no union of `str` and `bytes`."""
    group: str = ""
    deduplication_id: str = ""
    trace_header: str = ""
    signature_version: str = "1"
    type: MessageType = "Notification"


class Delivery(Struct, frozen=True, array_like=True, gc=False):
    """A message that one subscription has yet to receive."""

    sequence: int
    retries: int = 0
    due_ms: int = 0
    """The time of the next retry, or 0 before the first attempt has failed."""


def arn_resource(arn: str) -> str:
    """Returns the last element of an ARN."""
    return arn.rpartition(":")[2]


def sequence_number(sequence: int) -> str:
    """Returns the `SequenceNumber` of a message in a FIFO topic."""
    return str(10**19 + sequence)


def new_id(random: Randomness) -> str:
    """Returns a random UUID of version 4."""
    digits = random.bytes(15).hex()
    return f"{digits[:8]}-{digits[8:12]}-4{digits[12:15]}-a{digits[15:18]}-{digits[18:]}"
