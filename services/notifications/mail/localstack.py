"""LocalStack's routes for listing and deleting the mail that SES has sent, and the SMS messages of SNS."""

from collections import defaultdict
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing
from itertools import chain

import msgspec

from cluster.pipeline import Pipeline
from cluster.pipeline.http_api import HttpRequest
from net.http import Request, Response
from services.notifications.mail.inbox import NOTIFICATION_SENDER, is_from_ses
from services.notifications.mail.routes import InboxDispatcher, MessageReader, StoredMail, query_of, received_at
from services.notifications.mail.search import Candidate
from services.notifications.mail.state import Address, Summary

_DEFAULT_REGION = "us-east-1"
_DESTINATION_FIELDS = {"ToAddresses": "to", "CcAddresses": "cc", "BccAddresses": "bcc"}


class LocalStackApi(InboxDispatcher):
    """The routes, which the AWS ports serve in development mode."""

    def __init__(self, pipeline: Pipeline, reader: MessageReader) -> None:
        super().__init__(pipeline)
        self._reader = reader
        self._inbox = reader.inbox
        self.add_routes(
            [
                ("GET /_aws/ses", "LocalStack/ListMail", self._list_mail),
                ("DELETE /_aws/ses", "LocalStack/DeleteMail", self._delete_mail),
                ("GET /_aws/sns/sms-messages", "LocalStack/ListSms", self._list_sms),
                ("DELETE /_aws/sns/sms-messages", "LocalStack/DeleteSms", self._delete_sms),
            ]
        )

    def path_of(self, http: Request) -> str:
        return super().path_of(http).removesuffix("/")

    async def _find_mail(self, request: HttpRequest) -> list[str]:
        query = query_of(request)

        def matches(candidate: Candidate) -> bool:
            if not is_from_ses(candidate.mail_id) or query.get("id") not in (None, candidate.mail_id):
                return False
            sender = _sender(candidate.summary)
            return query.get("email") in (None, sender.address, _format_address(sender))

        return await self._inbox.search([matches])

    async def _list_mail(self, request: HttpRequest) -> Response:
        mail_ids = await self._find_mail(request)
        body = self._reader.encode(mail_ids[::-1], _describe_mail, b'{"messages":[', b"]}")
        return Response(200, body, "application/json")

    async def _delete_mail(self, request: HttpRequest) -> Response:
        await self._inbox.delete(await self._find_mail(request))
        return Response(204)

    async def _find_sms(self, request: HttpRequest) -> dict[str, list[str]]:
        """Returns the IDs of the selected messages by phone number, oldest first."""
        selected = query_of(request).get("phoneNumber", "").replace(" ", "+")  # Clients rarely encode the plus sign.
        mail_ids = defaultdict[str, list[str]](list)
        if selected:
            mail_ids[selected] = []
        async for mail_id, summary in self._inbox.summaries([_is_sms]):
            number = summary.recipients[0]
            if selected in ("", number):
                mail_ids[number].append(mail_id)
        return mail_ids

    async def _list_sms(self, request: HttpRequest) -> Response:
        region = query_of(request).get("region", _DEFAULT_REGION)
        return Response(200, self._encode_sms(await self._find_sms(request), region), "application/json")

    async def _encode_sms(self, mail_ids: Mapping[str, Sequence[str]], region: str) -> AsyncIterator[bytes]:
        yield b'{"region":%b,"sms_messages":{' % msgspec.json.encode(region)
        for index, number in enumerate(mail_ids):
            separator = b"," if index else b""
            prefix = separator + msgspec.json.encode(number) + b":["
            async with aclosing(self._reader.encode(mail_ids[number], _describe_sms, prefix)) as chunks:
                async for chunk in chunks:
                    yield chunk
        yield b"}}"

    async def _delete_sms(self, request: HttpRequest) -> Response:
        mail_ids = await self._find_sms(request)
        await self._inbox.delete(chain.from_iterable(mail_ids.values()))
        return Response(204)


def _is_sms(candidate: Candidate) -> bool:
    if "sms" not in candidate.entry.tags:
        return False
    summary = candidate.summary
    return summary.sender == NOTIFICATION_SENDER and bool(summary.recipients)


def _sender(summary: Summary) -> Address:
    return next(iter(summary.addresses["from"]), Address("", summary.sender))


def _format_address(mailbox: Address) -> str:
    return f"{mailbox.name} <{mailbox.address}>" if mailbox.name else mailbox.address


async def _describe_mail(stored: StoredMail) -> dict[str, object]:
    mail_id, _, summary, mail = stored
    destination = {}
    for name, field in _DESTINATION_FIELDS.items():
        if mailboxes := summary.addresses[field]:
            destination[name] = [_format_address(mailbox) for mailbox in mailboxes]
    text = await mail.body("text/plain")
    html = await mail.body("text/html")
    return {
        "Id": mail_id,
        "Region": _DEFAULT_REGION,
        "Timestamp": f"{received_at(summary):%Y-%m-%dT%H:%M:%S}",
        "Source": _format_address(_sender(summary)),
        "Destination": destination,
        "Subject": summary.subject,
        "Body": {"text_part": text or None, "html_part": html or None},
        "RawData": memoryview(mail.raw),
    }


async def _describe_sms(stored: StoredMail) -> dict[str, object]:
    return {
        "PhoneNumber": stored.summary.recipients[0],
        "Message": await stored.mail.body("text/plain"),
        "Subject": stored.summary.subject or None,
    }
