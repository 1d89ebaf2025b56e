"""SES's send operations in version 1 (Query) and version 2 (REST-JSON), and the calls that clients make around them."""

import asyncio
import re
from base64 import b64encode
from collections.abc import Callable
from hashlib import sha256
from typing import Any, NamedTuple, TypeAlias

import msgspec

from cluster.aws.authentication import AwsAuthenticator
from cluster.aws.handler import AwsHandler
from cluster.aws.protocols import AwsError, AwsProtocol, Envelope, find_query_action
from cluster.aws.request import AwsRequest
from cluster.pipeline import Pipeline
from cluster.replica import ReplicaError
from net.http import Response
from runtime import Clock, Randomness
from runtime.pacing import CooperativeYielder
from services.notifications.mail.config import MESSAGE_BYTES_MAX
from services.notifications.mail.inbox import Inbox, MessageTooLarge
from services.notifications.ses import shapes
from services.notifications.ses.faults import SesFaultSupport
from services.notifications.ses.message import NO_STORED_TEMPLATES, Mail, Origin, compose, raw_mail, render

_V2 = Envelope(AwsProtocol.REST_JSON)
LARGE_REQUESTS_MAX = 4
SMALL_REQUESTS_MAX = 64
SMALL_REQUEST_BYTES = 1 << 20
"""The requests that a node decodes and stores at a time. One with a template is large: it can hold 25 MiB of mail."""
_ESCAPED_LETTER = re.compile(rb"\\u00[4-7]")
"""A JSON escape sequence that could spell a letter of `TemplateContent`."""
_QUOTA = {"Max24HourSend": 1e9, "MaxSendRate": 1e4, "SentLast24Hours": 0.0}
"""Neither limit is enforced. django-ses throttles itself to a fraction of the rate."""
_ACCOUNT = {"EnforcementStatus": "HEALTHY", "ProductionAccessEnabled": True, "SendingEnabled": True}

_Messages: TypeAlias = list[Mail | str]
"""The messages of a request. A string is the reason why an entry of a bulk request is invalid."""


def _token(identity: str) -> list[tuple[str, str]]:
    """Returns the field with a domain's verification token. An email address has none."""
    if "@" in identity:
        return []
    digest = sha256(identity.encode()).digest()
    return [("VerificationToken", b64encode(digest).decode())]


def _verification_attributes(shape: shapes.Identities) -> list[Any]:
    entries = []
    for name in shape.identities:
        attributes = [("VerificationStatus", "Success"), *_token(name)]
        entries.append(("entry", [("key", name), ("value", attributes)]))
    return [("VerificationAttributes", entries)]


def _total_bytes(messages: _Messages) -> int:
    return sum(len(message.raw) for message in messages if isinstance(message, Mail))


def _identity(shape: shapes.CreateIdentity) -> dict[str, Any]:
    kind = "EMAIL_ADDRESS" if "@" in shape.email_identity else "DOMAIN"
    return {"IdentityType": kind, "VerifiedForSendingStatus": True}


class _Route(NamedTuple):
    """An operation. The key of a route is its action in version 1, and its method and path in version 2."""

    shape: type[shapes.Shape]
    handler: Callable[[Any], Any]
    name: str = ""
    """The operation's name, if it differs from the key."""


_STATELESS = {
    "GetSendQuota": _Route(shapes.Shape, lambda _: [(name, str(value)) for name, value in _QUOTA.items()]),
    "VerifyEmailIdentity": _Route(shapes.VerifyEmail, lambda _: []),
    "VerifyEmailAddress": _Route(shapes.VerifyEmail, lambda _: None),
    "VerifyDomainIdentity": _Route(shapes.VerifyDomain, lambda shape: _token(shape.domain)),
    "GetIdentityVerificationAttributes": _Route(shapes.Identities, _verification_attributes),
    "ListIdentities": _Route(shapes.ListIdentities, lambda _: [("Identities", [])]),
    "GET account": _Route(shapes.Shape, lambda _: {**_ACCOUNT, "SendQuota": _QUOTA}, "GetAccount"),
    "POST identities": _Route(shapes.CreateIdentity, _identity, "CreateEmailIdentity"),
}
"""The operations whose output depends only on their input. Their handlers return the output."""


class SesApi(AwsHandler[AwsRequest, tuple[_Messages, Any]]):
    """Stores mail in the inbox. Every sender counts as verified, and every operation needs `write` on the inbox."""

    envelope = Envelope(AwsProtocol.QUERY, "http://ses.amazonaws.com/doc/2010-12-01/")

    def __init__(
        self, pipeline: Pipeline, authenticator: AwsAuthenticator, random: Randomness, inbox: Inbox, clock: Clock
    ) -> None:
        super().__init__(pipeline.protocol("ses", "SES"), authenticator, random)
        self._inbox = inbox
        self._random = random
        self._clock = clock
        self._large_slots = asyncio.Semaphore(LARGE_REQUESTS_MAX)
        self._small_slots = asyncio.Semaphore(SMALL_REQUESTS_MAX)
        self._delayed: set[AwsRequest] = set()
        self.protocol.fault_support = SesFaultSupport()
        senders = {
            "SendEmail": _Route(shapes.SendEmailV1, self._simple_v1),
            "SendRawEmail": _Route(shapes.SendRawEmail, self._raw_v1),
            "POST outbound-emails": _Route(shapes.SendEmail, self._single, "SendEmail"),
            "POST outbound-bulk-emails": _Route(shapes.SendBulkEmail, self._bulk, "SendBulkEmail"),
        }
        self._routes_by_operation = {}
        for key, route in (senders | _STATELESS).items():
            operation = self.add_operation(key, route.name or key, is_write=key in senders)
            self._routes_by_operation[operation] = route

    def route(self, request: AwsRequest) -> str:
        http = request.http
        if not http.path.startswith(shapes.V2_PREFIX):
            return find_query_action(http)
        request.envelope = _V2
        return f"{http.method} {http.path.removeprefix(shapes.V2_PREFIX)}"

    async def serve(self, request: AwsRequest) -> Response:
        body = request.http.body
        is_large = (
            len(body) > SMALL_REQUEST_BYTES
            or request.operation.name == "SendBulkEmail"
            or b'"TemplateContent"' in body
            or _ESCAPED_LETTER.search(body)
        )
        if is_large:
            return await self.serve_in_slot(request, self._large_slots)
        return await self.serve_in_slot(request, self._small_slots, self._delayed)

    async def decode(self, request: AwsRequest) -> tuple[_Messages, Any]:
        """Returns the messages of a send operation, or the output of another operation."""
        if request.operation is self.unknown:
            raise self._unsupported(request)
        yielder = CooperativeYielder(self._inbox.turns)
        await yielder.wait_for_turn()
        request.require("write", None, "inbox")
        shape, handler, _ = self._routes_by_operation[request.operation]
        if request.envelope is _V2:
            decoded = await shapes.decode_json(request.http, shape)
        else:
            decoded = await shapes.decode_form(request.http, shape, yielder)
        if not request.operation.is_write:
            return [], handler(decoded)
        messages: _Messages = await handler(decoded)
        request.decoded_bytes = _total_bytes(messages)
        return messages, None

    def _unsupported(self, request: AwsRequest) -> AwsError:
        route = self.route(request)
        advice = NO_STORED_TEMPLATES if "template" in route.lower() else "Orrery implements the send operations."
        message = f"The SES operation {route[:100]!a} is not supported. {advice}"
        if request.envelope is _V2:
            return AwsError("UnknownOperationException", message, 404)
        return AwsError("InvalidAction", message, 400)

    async def execute(self, request: AwsRequest, decoded: tuple[_Messages, Any]) -> Response:
        messages, output = decoded
        results = [await self._store(request, message) for message in messages]
        if request.operation.name == "SendBulkEmail":
            output = {"BulkEmailEntryResults": results}
        elif results:
            message_id = results[0]["MessageId"]
            output = {"MessageId": message_id} if request.envelope is _V2 else [("MessageId", message_id)]
        if request.envelope is _V2:
            return _V2.json_response(msgspec.json.encode(output), request.request_id)
        return self.envelope.query_response(request.operation.name, output, request.request_id)

    def convert_error(self, request: AwsRequest, error: Exception) -> AwsError | None:
        is_v2 = request.envelope is _V2
        if isinstance(error, MessageTooLarge):
            return AwsError("MessageRejected", str(error))
        if isinstance(error, ValueError | msgspec.DecodeError | RecursionError):
            message = "The input is nested too deeply." if isinstance(error, RecursionError) else str(error)[:500]
            return AwsError("BadRequestException" if is_v2 else "InvalidParameterValue", message)
        if isinstance(error, ReplicaError):
            return AwsError("ServiceUnavailable", str(error), 503)
        return super().convert_error(request, error)

    async def _store(self, request: AwsRequest, mail: Mail | str) -> dict[str, str]:
        if isinstance(mail, str):
            request.set_error("INVALID_PARAMETER")
            return {"Status": "INVALID_PARAMETER", "Error": mail}
        stored = self._inbox.add(mail.raw, mail.sender, mail.recipients, user=request.user, message_id=mail.message_id)
        return {"Status": "SUCCESS", "MessageId": await stored}

    def _new_id(self) -> str:
        return self._random.bytes(16).hex()

    async def _compose(self, origin: Origin, destination: shapes.Destination, content: shapes.Simple) -> Mail:
        return await compose(origin, destination, content, self._new_id(), self._clock.wall_s())

    async def _simple_v1(self, shape: shapes.SendEmailV1) -> _Messages:
        origin = Origin(shape.source, shape.reply_to_addresses, shape.return_path)
        return [await self._compose(origin, shape.destination, shape.message)]

    async def _raw_v1(self, shape: shapes.SendRawEmail) -> _Messages:
        return [raw_mail(shape.raw_message.data, shape.source, shape.destinations, self._new_id())]

    async def _single(self, shape: shapes.SendEmail) -> _Messages:
        origin = _origin(shape)
        to = shape.destination
        match msgspec.structs.astuple(shape.content):
            case shapes.Simple() as simple, None, None:
                return [await self._compose(origin, to, simple)]
            case None, shapes.Raw(data), None:
                return [raw_mail(data, origin.return_path or origin.source, to.addresses, self._new_id())]
            case None, None, shapes.Template() as template:
                content = await render(template, "{}", [])
                return [await self._compose(origin, to, content)]
        raise ValueError("Content must have exactly one of Simple, Raw and Template.")

    async def _bulk(self, shape: shapes.SendBulkEmail) -> _Messages:
        template = shape.default_content.get("Template")
        if template is None or template.template_content is None:
            raise ValueError(NO_STORED_TEMPLATES)
        messages: _Messages = []
        for entry in shape.bulk_email_entries:
            replacement = entry.replacement_email_content.get("ReplacementTemplate", shapes.ReplacementTemplate())
            try:
                content = await render(template, replacement.replacement_template_data, entry.replacement_headers)
                messages.append(await self._compose(_origin(shape), entry.destination, content))
            except (ValueError, msgspec.DecodeError) as error:
                messages.append(str(error))
            if _total_bytes(messages) > MESSAGE_BYTES_MAX:
                raise MessageTooLarge(f"The messages of a request exceed {MESSAGE_BYTES_MAX >> 20} MiB in total.")
        return messages


def _origin(shape: shapes.SendV2) -> Origin:
    return Origin(shape.from_email_address, shape.reply_to_addresses, shape.feedback_forwarding_email_address)
