"""The inputs of SES's operations, and their decoding from a form or from JSON."""
# ruff: noqa: D101 - the classes mirror the structures of the API reference

import asyncio
import re
from typing import Annotated, Literal, TypeVar
from urllib.parse import parse_qsl, unquote, unquote_to_bytes

import msgspec
from msgspec import Meta, Struct

from cluster.aws.protocols import PARAMETERS_MAX
from cluster.aws.query import nest_parameters
from net.http import Request
from runtime.pacing import CooperativeYielder

T = TypeVar("T")
V2_PREFIX = "/v2/email/"
JSON_STRINGS_MAX = 20_000
_SLICE_BYTES = 32 << 10
_NAME_BYTES_MAX = 200
# The approximate CPU time of unquoting a slice. Each escape sequence adds one microsecond.
_SLICE_COST_US = 20
_UNQUOTED_BYTES_PER_US = 128
_is_ignored = re.compile(
    rb"Action|Version|(?:Source|From|ReturnPath|Template)Arn|ConfigurationSetName|X-Amz-.*"
    rb"|(?:Default|Destinations\.member\.[0-9]+\.Replacement)?Tags\..*"
    rb"|AWSAccessKeyId|Timestamp|Expires|Signature(?:Method|Version)?|SecurityToken"
).fullmatch
"""Matches the form parameters that have no effect on a message."""

TemplateText = Annotated[str, Meta(max_length=1 << 20)]
TemplateData = Annotated[str, Meta(max_length=256 << 10)]
Addresses = Annotated[list[str], Meta(max_length=50)]


class Shape(Struct, rename="pascal", forbid_unknown_fields=True):
    """A structure of the API. It is also the input of the operations without parameters."""


class Pair(Shape):
    name: str
    value: str


Pairs = Annotated[list[Pair], Meta(max_length=50)]


class Text(Shape):
    data: str = ""
    charset: str = ""


class Body(Shape):
    text: Text | None = None
    html: Text | None = None


class Attachment(Shape):
    raw_content: bytes
    file_name: Annotated[str, Meta(max_length=255)]
    content_type: Annotated[str, Meta(max_length=255)] = ""
    content_disposition: Literal["ATTACHMENT", "INLINE"] = "ATTACHMENT"
    content_description: str = ""
    content_id: Annotated[str, Meta(max_length=78)] = ""
    content_transfer_encoding: Literal["BASE64", "QUOTED_PRINTABLE", "SEVEN_BIT"] = "BASE64"


Attachments = Annotated[list[Attachment], Meta(max_length=500)]


class Simple(Shape):
    subject: Text
    body: Body = msgspec.field(default_factory=Body)
    headers: Pairs = []
    attachments: Attachments = []


class Raw(Shape):
    data: bytes


class TemplateContent(Shape):
    subject: TemplateText = ""
    text: TemplateText = ""
    html: TemplateText = ""

    @property
    def parts(self) -> list[str]:
        return [self.subject, self.text, self.html]


class Template(Shape):
    template_name: str = ""
    template_arn: str = ""
    template_content: TemplateContent | None = None
    template_data: TemplateData = "{}"
    headers: Pairs = []
    attachments: Attachments = []


class Content(Shape):
    simple: Simple | None = None
    raw: Raw | None = None
    template: Template | None = None


class Destination(Shape):
    to_addresses: Addresses = []
    cc_addresses: Addresses = []
    bcc_addresses: Addresses = []

    @property
    def addresses(self) -> list[str]:
        return self.to_addresses + self.cc_addresses + self.bcc_addresses


class SendEmailV1(Shape):
    source: str
    message: Simple
    destination: Destination = msgspec.field(default_factory=Destination)
    reply_to_addresses: Addresses = []
    return_path: str = ""


class SendRawEmail(Shape):
    raw_message: Raw
    source: str = ""
    destinations: Addresses = []


class SendTemplatedEmail(Shape):
    source: str
    template: str
    template_data: TemplateData = "{}"
    destination: Destination = msgspec.field(default_factory=Destination)
    reply_to_addresses: Addresses = []
    return_path: str = ""


class BulkDestination(Shape):
    destination: Destination
    replacement_template_data: TemplateData = "{}"


class SendBulkTemplatedEmail(Shape):
    source: str
    template: str
    destinations: Annotated[list[BulkDestination], Meta(min_length=1, max_length=50)]
    default_template_data: TemplateData = "{}"
    reply_to_addresses: Addresses = []
    return_path: str = ""


class SendV2(Shape, kw_only=True):
    """The parameters that the send operations of version 2 share. Only the first three have an effect."""

    from_email_address: str = ""
    reply_to_addresses: Addresses = []
    feedback_forwarding_email_address: str = ""
    from_email_address_identity_arn: str = ""
    feedback_forwarding_email_address_identity_arn: str = ""
    configuration_set_name: str = ""
    tenant_name: str = ""
    endpoint_id: str = ""
    configuration_overrides: msgspec.Raw = msgspec.Raw()


class SendEmail(SendV2):
    content: Content
    destination: Destination = msgspec.field(default_factory=Destination)
    email_tags: Pairs = []
    list_management_options: msgspec.Raw = msgspec.Raw()


class ReplacementTemplate(Shape):
    replacement_template_data: TemplateData = "{}"


class BulkEntry(Shape):
    destination: Destination
    replacement_email_content: dict[Literal["ReplacementTemplate"], ReplacementTemplate] = {}
    replacement_headers: Pairs = []
    replacement_tags: Pairs = []


class SendBulkEmail(SendV2):
    default_content: dict[Literal["Template"], Template]
    bulk_email_entries: Annotated[list[BulkEntry], Meta(min_length=1, max_length=50)]
    default_email_tags: Pairs = []


Name = Annotated[str, Meta(min_length=1, max_length=320)]


class VerifyEmail(Shape):
    email_address: Name


class VerifyDomain(Shape):
    domain: Name


class Identities(Shape):
    identities: Annotated[list[Name], Meta(max_length=100)] = []


class Identity(Shape):
    identity: Name


class ListV1(Shape):
    max_items: str = "0"
    next_token: str = ""


class ListIdentities(ListV1):
    identity_type: str = ""


class List(Shape):
    page_size: int = 0
    next_token: str = ""


class Named(Shape):
    """The input of an operation of version 2 whose path ends with a resource's name."""

    name: str = ""


class ConfigurationSet(Shape, forbid_unknown_fields=False):
    """A configuration set has no effect, so its fields are ignored."""


TemplateName = Annotated[str, Meta(pattern=r"\A[A-Za-z0-9_-]{1,64}\Z")]


class TemplateNameV1(Shape):
    template_name: TemplateName


class TemplateV1(TemplateNameV1):
    subject_part: TemplateText = ""
    text_part: TemplateText = ""
    html_part: TemplateText = ""

    @property
    def parts(self) -> list[str]:
        return [self.subject_part, self.text_part, self.html_part]


class PutTemplateV1(Shape):
    template: TemplateV1


class CreateTemplate(Shape):
    template_name: TemplateName
    template_content: TemplateContent
    tags: msgspec.Raw = msgspec.Raw()


class UpdateTemplate(Named, kw_only=True):
    template_content: TemplateContent


class CreateIdentity(Shape):
    email_identity: Name
    tags: msgspec.Raw = msgspec.Raw()
    dkim_signing_attributes: msgspec.Raw = msgspec.Raw()
    configuration_set_name: str = ""


async def decode_json(http: Request, shape: type[T]) -> T:
    """Returns the input of a request of version 2. Raises ValueError or msgspec.DecodeError."""
    # Every list item contains a string, so this limits the number of objects before they are allocated.
    quotes = http.body.count(b'"') - http.body.count(b'\\"')
    if quotes > 2 * JSON_STRINGS_MAX:
        raise ValueError(f"A request has at most {JSON_STRINGS_MAX} strings.")
    await asyncio.sleep(0)
    if shape is List and http.method == "GET":
        return msgspec.convert(dict(parse_qsl(http.query)), shape, strict=False)
    decoded = msgspec.json.decode(http.body or b"{}", type=shape)
    if isinstance(decoded, Named):
        path, _, _ = http.target.partition("?")
        _, _, name = path.rpartition("/")
        decoded.name = unquote(name)
    return decoded


async def decode_form(http: Request, shape: type[T], yielder: CooperativeYielder) -> T:
    """Returns the input of a request of version 1. Raises ValueError or AwsError.

    It does not use `parse_query_request`, which blocks the event loop for about 100 ms with the largest message.
    """
    fields = http.query.encode().split(b"&", PARAMETERS_MAX) + http.body.split(b"&", PARAMETERS_MAX)
    if len(fields) > PARAMETERS_MAX:
        raise ValueError(f"A request has at most {PARAMETERS_MAX} parameters.")
    parameters = {}
    for field in fields:
        name, _, value = field.partition(b"=")
        if not value and not name.endswith(b".Data"):
            continue
        name = name[:_NAME_BYTES_MAX]
        if not _is_ignored(name):
            parameters[unquote_to_bytes(name).decode()] = await _unquote(value, yielder)
    if raw := parameters.get("RawMessage.Data"):  # Ruby's and Perl's Base64 has line breaks.
        parameters["RawMessage.Data"] = raw.replace("\r", "").replace("\n", "")
    return msgspec.convert(nest_parameters(parameters), shape)


async def _unquote(value: bytes, yielder: CooperativeYielder) -> str:
    """Decodes a form value in slices, so that it can yield to the event loop."""
    decoded = bytearray()
    start = 0
    while start < len(value):
        end = start + _SLICE_BYTES
        slice_bytes = min(len(value) - start, _SLICE_BYTES)
        escapes = value.count(b"%", start, end)
        await yielder.record_work(_SLICE_COST_US + slice_bytes // _UNQUOTED_BYTES_PER_US + escapes)
        # An escape sequence that crosses the end of the slice moves to the next slice.
        escape = value.find(b"%", end - 2, end)
        if escape >= 0:
            end = escape
        decoded += unquote_to_bytes(value[start:end].replace(b"+", b" "))
        start = end
    return decoded.decode()
