"""SES's API in version 1 (Query) and version 2 (REST-JSON), and its send operations. `resources.py` has the others.

With `ListManagementOptions`, `{{amazonSESUnsubscribeUrl}}` in a template or a `Simple` body becomes
`https://unsubscribe.invalid/`. Contact lists are not stored, and no `List-Unsubscribe` field is added.
"""

import asyncio
import re
from contextlib import aclosing
from typing import Any, TypeAlias

import msgspec

from cluster.aws.authentication import AwsAuthenticator
from cluster.aws.handler import AwsHandler
from cluster.aws.protocols import AwsError, AwsProtocol, Envelope, find_query_action
from cluster.aws.request import AwsRequest
from cluster.pipeline import Pipeline
from cluster.replica import CommandRefused, ReplicaError
from net.http import Response
from runtime import Clock, Randomness
from runtime.pacing import CooperativeYielder
from services.notifications.mail.config import MESSAGE_BYTES_MAX
from services.notifications.mail.inbox import SES_ID_BYTES, Inbox, MessageTooLarge
from services.notifications.ses import shapes
from services.notifications.ses.faults import SesFaultSupport
from services.notifications.ses.message import Mail, Origin, compose, raw_mail
from services.notifications.ses.resources import ResourceOperations, Route
from services.notifications.ses.state import ResourceStore
from services.notifications.ses.templates import Renderer, check_inline_template, insert_unsubscribe_url

_V2 = Envelope(AwsProtocol.REST_JSON)
LARGE_REQUESTS_MAX = 4
SMALL_REQUESTS_MAX = 64
SMALL_REQUEST_BYTES = 1 << 20
"""The requests that a node decodes and stores at a time. One with a template is large: it can hold 25 MiB of mail."""
_MENTIONS_TEMPLATE = re.compile(rb'"Template"|\\u00[4-7]')
"""The JSON field `Template`, or an escape sequence that could spell one of its letters."""
_WITHOUT_RESULT = ("VerifyEmailAddress", "DeleteVerifiedEmailAddress")
"""The operations of version 1 whose response has no result element."""

_Messages: TypeAlias = list[Mail | str]
"""The messages of a request. A string is the reason why an entry of a bulk request is invalid."""


def _total_bytes(messages: _Messages) -> int:
    return sum(len(message.raw) for message in messages if isinstance(message, Mail))


class SesApi(AwsHandler[AwsRequest, tuple[_Messages, Any]]):
    """Stores mail in the inbox. Every sender counts as verified, and every operation needs `write` on the inbox."""

    envelope = Envelope(AwsProtocol.QUERY, "http://ses.amazonaws.com/doc/2010-12-01/")

    def __init__(
        self,
        pipeline: Pipeline,
        authenticator: AwsAuthenticator,
        random: Randomness,
        inbox: Inbox,
        clock: Clock,
        resources: ResourceStore,
    ) -> None:
        super().__init__(pipeline.protocol("ses", "SES"), authenticator, random)
        self._inbox = inbox
        self._resources = resources
        self._random = random
        self._clock = clock
        self._large_slots = asyncio.Semaphore(LARGE_REQUESTS_MAX)
        self._small_slots = asyncio.Semaphore(SMALL_REQUESTS_MAX)
        self._delayed: set[AwsRequest] = set()
        self.protocol.fault_support = SesFaultSupport()
        senders = {
            "SendEmail": Route(shapes.SendEmailV1, self._simple_v1),
            "SendRawEmail": Route(shapes.SendRawEmail, self._raw_v1),
            "SendTemplatedEmail": Route(shapes.SendTemplatedEmail, self._templated_v1),
            "SendBulkTemplatedEmail": Route(shapes.SendBulkTemplatedEmail, self._bulk_v1),
            "POST outbound-emails": Route(shapes.SendEmail, self._single, "SendEmail"),
            "POST outbound-bulk-emails": Route(shapes.SendBulkEmail, self._bulk, "SendBulkEmail"),
        }
        self._routes_by_operation = {}
        for key, route in (senders | ResourceOperations(resources, inbox).routes).items():
            name = route.name or key
            operation = self.add_operation(key, name, is_write=not name.startswith(("Get", "List")))
            self._routes_by_operation[operation] = route

    def route(self, request: AwsRequest) -> str:
        http = request.http
        if not http.path.startswith(shapes.V2_PREFIX):
            return find_query_action(http)
        request.envelope = _V2
        path = http.path.removeprefix(shapes.V2_PREFIX)
        collection, _, name = path.partition("/")
        named_key = f"{http.method} {collection}/*"
        if name and "/" not in name and named_key in self.operations:
            return named_key
        return f"{http.method} {path}"

    async def serve(self, request: AwsRequest) -> Response:
        body = request.http.body
        is_large = (
            len(body) > SMALL_REQUEST_BYTES
            or "Template" in request.operation.name
            or request.operation.name == "SendBulkEmail"
            or _MENTIONS_TEMPLATE.search(body)
        )
        if is_large:
            return await self.serve_in_slot(request, self._large_slots)
        return await self.serve_in_slot(request, self._small_slots, self._delayed)

    async def decode(self, request: AwsRequest) -> tuple[_Messages, Any]:
        """Returns the messages of a send operation, or the input of another operation."""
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
        if not request.operation.name.startswith("Send"):
            return [], decoded
        messages: _Messages = await handler(decoded)
        request.decoded_bytes = _total_bytes(messages)
        return messages, None

    def _unsupported(self, request: AwsRequest) -> AwsError:
        route = self.route(request)
        advice = "Orrery implements sending, templates and identities."
        message = f"The SES operation {route[:100]!a} is not supported. {advice}"
        if request.envelope is _V2:
            return AwsError("UnknownOperationException", message, 404)
        return AwsError("InvalidAction", message, 400)

    async def execute(self, request: AwsRequest, decoded: tuple[_Messages, Any]) -> Response:
        messages, shape = decoded
        name = request.operation.name
        results = [await self._store(request, message) for message in messages]
        output: Any
        if shape is not None:
            output = await self._routes_by_operation[request.operation].handler(shape)
        elif name == "SendBulkEmail":
            output = {"BulkEmailEntryResults": results}
        elif name == "SendBulkTemplatedEmail":
            output = [("Status", [_bulk_status_v1(result) for result in results])]
        else:
            message_id = results[0]["MessageId"]
            output = {"MessageId": message_id} if request.envelope is _V2 else [("MessageId", message_id)]
        if request.envelope is _V2:
            return _V2.json_response(msgspec.json.encode(output or {}), request.request_id)
        if output is None and name not in _WITHOUT_RESULT:
            output = []
        return self.envelope.query_response(name, output, request.request_id)

    def convert_error(self, request: AwsRequest, error: Exception) -> AwsError | None:
        is_v2 = request.envelope is _V2
        if isinstance(error, MessageTooLarge):
            return AwsError("MessageRejected", str(error))
        if isinstance(error, CommandRefused):
            if is_v2:
                return AwsError(f"{error.code}Exception", error.message, 404 if error.code == "NotFound" else 400)
            return AwsError("TemplateDoesNotExist" if error.code == "NotFound" else error.code, error.message)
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
        return self._random.bytes(SES_ID_BYTES).hex()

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
        has_contact_list = bool(shape.list_management_options)
        match msgspec.structs.astuple(shape.content):
            case shapes.Simple() as simple, None, None:
                if has_contact_list:
                    insert_unsubscribe_url(simple.body)
                return [await self._compose(origin, to, simple)]
            case None, shapes.Raw(data), None:
                return [raw_mail(data, origin.return_path or origin.source, to.addresses, self._new_id())]
            case None, None, shapes.Template() as template:
                return await self._from_template(origin, to, template, has_contact_list=has_contact_list)
        raise ValueError("Content must have exactly one of Simple, Raw and Template.")

    async def _templated_v1(self, shape: shapes.SendTemplatedEmail) -> _Messages:
        origin = Origin(shape.source, shape.reply_to_addresses, shape.return_path)
        template = shapes.Template(shape.template, template_data=shape.template_data)
        return await self._from_template(origin, shape.destination, template)

    async def _bulk_v1(self, shape: shapes.SendBulkTemplatedEmail) -> _Messages:
        origin = Origin(shape.source, shape.reply_to_addresses, shape.return_path)
        template = shapes.Template(shape.template, template_data=shape.default_template_data)
        entries = []
        for each in shape.destinations:
            replacement = shapes.ReplacementTemplate(each.replacement_template_data)
            entries.append(shapes.BulkEntry(each.destination, {"ReplacementTemplate": replacement}))
        return await self._from_entries(origin, template, entries)

    async def _bulk(self, shape: shapes.SendBulkEmail) -> _Messages:
        template = shape.default_content.get("Template", shapes.Template())
        return await self._from_entries(_origin(shape), template, shape.bulk_email_entries)

    async def _template_parts(self, template: shapes.Template) -> list[str]:
        if template.template_content is not None:
            check_inline_template(template.template_content.parts)
            return template.template_content.parts
        name = template.template_name or template.template_arn.rpartition("/")[2]
        if not name:
            raise ValueError("A template needs TemplateName, TemplateArn or TemplateContent.")
        return await self._resources.get("template", name)

    async def _from_template(
        self, origin: Origin, to: shapes.Destination, template: shapes.Template, *, has_contact_list: bool = False
    ) -> _Messages:
        parts = await self._template_parts(template)
        async with aclosing(Renderer(has_contact_list=has_contact_list)) as renderer:
            content = await renderer.render(parts, template, "{}", [])
        return [await self._compose(origin, to, content)]

    async def _from_entries(
        self, origin: Origin, template: shapes.Template, entries: list[shapes.BulkEntry]
    ) -> _Messages:
        parts = await self._template_parts(template)
        messages: _Messages = []
        async with aclosing(Renderer()) as renderer:
            for entry in entries:
                replacement = entry.replacement_email_content.get("ReplacementTemplate", shapes.ReplacementTemplate())
                data = replacement.replacement_template_data
                try:
                    content = await renderer.render(parts, template, data, entry.replacement_headers)
                    messages.append(await self._compose(origin, entry.destination, content))
                except (ValueError, msgspec.DecodeError) as error:
                    messages.append(str(error))
                if _total_bytes(messages) > MESSAGE_BYTES_MAX:
                    raise MessageTooLarge(f"The messages of a request exceed {MESSAGE_BYTES_MAX >> 20} MiB in total.")
        return messages


def _bulk_status_v1(result: dict[str, str]) -> tuple[str, list[tuple[str, str]]]:
    status = "Success" if "MessageId" in result else "InvalidParameterValue"
    fields = result | {"Status": status}
    return "member", [*fields.items()]


def _origin(shape: shapes.SendV2) -> Origin:
    return Origin(shape.from_email_address, shape.reply_to_addresses, shape.feedback_forwarding_email_address)
