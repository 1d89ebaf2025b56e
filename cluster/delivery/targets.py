"""The kinds of delivery target. Services store them, so their tags and field names must not change.

`str` and `repr` of a target contain no secrets: no signing key, header value or query string.
"""

import re
from typing import TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from cluster.aws.regions import plain_name, split_reference
from net.http.fetch import prepare_request
from net.http.url import parse_url

FIELD_CHARACTERS_MAX = 128
"""The maximum length of a signing key, a message group or a record key."""
SUBJECT_CHARACTERS_MAX = 100
NOTIFICATIONS = "notifications"
"""The name of the optional service that has the SNS topics, and of its gRPC endpoint."""
ID_HEADER = "Idempotency-Key"
SIGNATURE_HEADER = "Orrery-Signature"

_BROKER_NAME = re.compile(r"[A-Za-z0-9._-]{1,249}")
_REGION = re.compile(r"[A-Za-z0-9-]{0,40}")
is_sns_topic_name = re.compile(r"[A-Za-z0-9_-]{1,256}|[A-Za-z0-9_-]{1,251}\.fifo").fullmatch


class HttpTarget(Struct, frozen=True, tag="http", omit_defaults=True):
    """An HTTP endpoint that receives each message as a request body."""

    url: str
    method: str = "POST"
    headers: tuple[tuple[str, str], ...] = ()
    secret: str = ""
    """The key of the request's HMAC signature, or empty for unsigned requests."""

    def validate(self) -> None:
        """Raises ValueError if no request can be sent to the target."""
        prepare_request(parse_url(self.url), self.method, self.headers)
        _check_length("secret", self.secret)
        if any(name.lower() in (ID_HEADER.lower(), SIGNATURE_HEADER.lower()) for name, _ in self.headers):
            raise ValueError(f"the headers {ID_HEADER} and {SIGNATURE_HEADER} are reserved")

    @property
    def public_url(self) -> str:
        """The URL without its query string and fragment."""
        return self.url.partition("#")[0].partition("?")[0]

    def __repr__(self) -> str:
        return f"{self.method} {self.public_url}"


class QueueTarget(Struct, frozen=True, tag="queue", omit_defaults=True):
    """A queue of the broker."""

    name: str
    """A reference, which may include the region. See `cluster.aws.regions`."""
    message_group: str = ""

    def validate(self) -> None:
        """Raises ValueError if the name or the message group is invalid."""
        _check_name("queue", _checked_plain_name(self.name))
        _check_length("message group", self.message_group)

    def __repr__(self) -> str:
        return f"queue {plain_name(self.name)}"


class TopicTarget(Struct, frozen=True, tag="topic", omit_defaults=True):
    """A topic of the broker."""

    name: str
    key: str = ""

    def validate(self) -> None:
        """Raises ValueError if the name or the record key is invalid."""
        _check_name("topic", self.name)
        _check_length("record key", self.key)

    def __repr__(self) -> str:
        return f"topic {self.name}"


class SnsTarget(Struct, frozen=True, tag="sns", omit_defaults=True):
    """An SNS topic of the notifications service."""

    name: str
    """A reference, which may include the region."""
    subject: str = ""
    message_group: str = ""

    def validate(self) -> None:
        """Raises ValueError if the name, the subject or the message group is invalid."""
        if not is_sns_topic_name(_checked_plain_name(self.name)):
            raise ValueError("an SNS topic name has 1 to 256 letters, digits, hyphens and underscores")
        if len(self.subject) > SUBJECT_CHARACTERS_MAX or not self.subject.isprintable():
            raise ValueError(f"the subject has at most {SUBJECT_CHARACTERS_MAX} printable characters")
        _check_length("message group", self.message_group)
        if not all("!" <= each <= "~" for each in self.message_group):
            raise ValueError("the message group of an SNS topic has only ASCII letters, digits and punctuation")

    @property
    def is_fifo(self) -> bool:
        return self.name.endswith(".fifo")

    def __repr__(self) -> str:
        return f"SNS topic {plain_name(self.name)}"


Target: TypeAlias = HttpTarget | QueueTarget | TopicTarget | SnsTarget


def without_region(target: Target) -> Target:
    """Returns a target with a plain name, which a member of release 0.6 can deliver to."""
    if isinstance(target, QueueTarget | SnsTarget):
        return replace(target, name=plain_name(target.name))
    return target


def _checked_plain_name(reference: str) -> str:
    region, name = split_reference(reference)
    if not _REGION.fullmatch(region):
        raise ValueError("a region has at most 40 letters, digits and hyphens")
    return name


def _check_name(kind: str, name: str) -> None:
    if not _BROKER_NAME.fullmatch(name):
        raise ValueError(f"a {kind} name has 1 to 249 letters, digits, dots, hyphens and underscores")


def _check_length(field: str, value: str) -> None:
    if len(value) > FIELD_CHARACTERS_MAX:
        raise ValueError(f"the {field} is longer than {FIELD_CHARACTERS_MAX} characters")
