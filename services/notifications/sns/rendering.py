"""The form in which each protocol receives a message. No I/O."""

from datetime import UTC, datetime
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from cluster.delivery import SqsMessage
from services.notifications.sns.records import Message, Subscription, sequence_number

if TYPE_CHECKING:
    from services.notifications.sns.signing import Signer


def _is_reserved(name: str) -> bool:
    """Returns whether an attribute is one such as `AWS.SNS.SMS.SMSType`, which SQS rejects."""
    return name.lower().startswith(("aws.", "amazon."))


class Rendering(NamedTuple):
    """The renderer of one subscription's messages."""

    subscription: Subscription
    base_url: str
    signer: "Signer | None"
    """None if the messages are not signed, as in a FIFO topic."""
    links_have_token: bool
    """Whether the link that unsubscribes has the token, because other users can list the subscription's ARN."""

    @property
    def subscribe_url(self) -> str:
        parameters = f"TopicArn={self.subscription.topic_arn}&Token={self.subscription.token}"
        return f"{self.base_url}/?Action=ConfirmSubscription&{parameters}"

    @property
    def unsubscribe_url(self) -> str:
        token = f"&Token={self.subscription.token}" if self.links_have_token else ""
        return f"{self.base_url}/?Action=Unsubscribe&SubscriptionArn={self.subscription.arn}{token}"

    def body(self, message: Message, sequence: int) -> str:
        """Returns the text that the endpoint receives."""
        subscription = self.subscription
        is_notification = message.type == "Notification"
        text = message.texts.get(subscription.protocol, message.text)
        if subscription.protocol == "email":
            footer = f"\n--\nTo unsubscribe, visit {self.unsubscribe_url}" if is_notification else self.subscribe_url
            return f"{text}\n{footer}\n"
        if subscription.protocol == "sms" or (subscription.is_raw and is_notification):
            return text
        encoded = msgspec.json.encode(self._document(message, text, sequence)).decode()
        # SQS rejects these two characters unless they are escaped.
        return encoded.replace("\ufffe", r"\ufffe").replace("\uffff", r"\uffff")

    def _document(self, message: Message, text: str, sequence: int) -> dict[str, object]:
        """Returns the JSON document that wraps a message. Its fields are in the order that AWS uses."""
        is_notification = message.type == "Notification"
        time = datetime.fromtimestamp(message.time_ms // 1000, UTC)
        document: dict[str, object] = {"Type": message.type, "MessageId": message.id}
        if not is_notification:
            document["Token"] = self.subscription.token
        if message.deduplication_id:  # Only a message of a FIFO topic has one.
            document["SequenceNumber"] = sequence_number(sequence)
        document["TopicArn"] = self.subscription.topic_arn
        if message.subject:
            document["Subject"] = message.subject
        document["Message"] = text
        if not is_notification:
            document["SubscribeURL"] = self.subscribe_url
        document["Timestamp"] = f"{time:%Y-%m-%dT%H:%M:%S}.{message.time_ms % 1000:03}Z"
        if self.signer is not None:
            document["SignatureVersion"] = message.signature_version
            document["Signature"] = self.signer.sign(document, message.signature_version)
            document["SigningCertURL"] = self.base_url + self.signer.certificate_path
        if is_notification:
            document["UnsubscribeURL"] = self.unsubscribe_url
        if message.attributes:  # The encoder writes bytes in Base64.
            document["MessageAttributes"] = {
                name: {"Type": kind, "Value": value} for name, (kind, value) in message.attributes.items()
            }
        return document

    def sqs_message(self, message: Message, body: str) -> SqsMessage:
        """Returns the message for the subscribed queue or the dead-letter queue."""
        attributes = {}
        if self.subscription.is_raw:
            attributes = {name: value for name, value in message.attributes.items() if not _is_reserved(name)}
        # A standard queue gets the group of a standard topic's message, but not that of a FIFO topic's.
        group = message.group
        if message.deduplication_id and not self.subscription.endpoint.endswith(".fifo"):
            group = ""
        # The queue must keep a message whose deduplication ID had expired at the topic, however late both arrive.
        delivery_id = f"{message.id}.{self.subscription.id}"
        return SqsMessage(body, attributes, group, message.deduplication_id, message.trace_header, delivery_id)

    def http_headers(self, message: Message, content_type: str) -> tuple[tuple[str, str], ...]:
        subscription = self.subscription
        is_notification = message.type == "Notification"
        headers = {
            "x-amz-sns-message-type": message.type,
            "x-amz-sns-message-id": message.id,
            "x-amz-sns-topic-arn": subscription.topic_arn,
            "x-amz-sns-subscription-arn": subscription.arn if message.type != "SubscriptionConfirmation" else "",
            "x-amz-sns-rawdelivery": "true" if subscription.is_raw and is_notification else "",
            "Content-Type": content_type,
            "User-Agent": "Amazon Simple Notification Service Agent",
            "Accept-Encoding": "gzip,deflate",
        }
        return tuple((name, value) for name, value in headers.items() if value)
