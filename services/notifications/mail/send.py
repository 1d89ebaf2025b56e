"""Mailpit's send request, which is translated to the input of SES."""

import asyncio
import re
from email.utils import quote
from typing import Annotated, Any

import msgspec

from services.notifications.mail.inbox import Inbox
from services.notifications.ses.message import Origin, compose
from services.notifications.ses.shapes import Destination, Simple

_RESERVED = re.compile(r"from|to|b?cc|reply-to|subject|date|mime-version|content-(?:type|transfer-encoding)")
_Object = Annotated[dict[str, str | None], msgspec.Meta(max_length=10)]
_People = Annotated[list[_Object], msgspec.Meta(max_length=50)]


class Message(msgspec.Struct, rename={"sender": "from"}):
    """The body of the request, with its field names in lowercase."""

    sender: _Object
    to: _People = []
    cc: _People = []
    replyto: _People = []
    bcc: list[str] = []
    subject: str = ""
    text: str = ""
    html: str = ""
    attachments: Annotated[list[_Object], msgspec.Meta(max_length=500)] = []
    tags: list[str] = []
    headers: Annotated[dict[str, str], msgspec.Meta(max_length=50)] = {}


def _fold(fields: dict[str, Any]) -> dict[str, Any]:
    """Applies the rules of Go's JSON decoder: names are case-insensitive, and null is the same as absent."""
    return {name.lower(): value for name, value in fields.items() if value is not None}


def _addresses(*people: dict[str, Any]) -> list[str]:
    return [f'"{quote(person.get("name", ""))}" <{person.get("email", "")}>' for person in map(_fold, people)]


def _base64(content: str) -> str:
    """Strips the prefix of a data URL, and line breaks."""
    return content.rpartition(",")[2].replace("\r", "").replace("\n", "")


async def send(inbox: Inbox, message: Message, user: str) -> str:
    """Stores the message of a request, and returns its ID. Raises ValueError, DECODE_ERRORS or ReplicaError."""
    await asyncio.sleep(0)
    mail_id = inbox.random.bytes(12).hex()
    headers = message.headers
    if message.tags:
        headers["X-Tags"] = ", ".join(message.tags)
    attachments = [
        {
            "RawContent": _base64(attachment.get("content", "")),
            "FileName": attachment.get("filename", ""),
            "ContentType": attachment.get("contenttype", ""),
            "ContentId": attachment.get("contentid", ""),
            "ContentDisposition": "INLINE" if attachment.get("contentid") else "ATTACHMENT",
        }
        for attachment in map(_fold, message.attachments)
    ]
    content = {
        "Subject": {"Data": message.subject},
        "Body": {name: {"Data": text} for name, text in (("Text", message.text), ("Html", message.html)) if text},
        "Headers": [{"Name": name, "Value": value} for name, value in headers.items() if name.lower() != "message-id"],
        "Attachments": attachments,
    }
    await asyncio.sleep(0)
    origin = Origin(_addresses(message.sender)[0], _addresses(*message.replyto), "")
    destination = Destination(_addresses(*message.to), _addresses(*message.cc), message.bcc)
    header_id = _fold(headers).get("message-id", f"<{mail_id}@orrery>")
    mail = await compose(
        origin, destination, msgspec.convert(content, Simple), mail_id, inbox.clock.wall_s(), header_id, _RESERVED
    )
    return await inbox.add(mail.raw, mail.sender, mail.recipients, user=user, message_id=mail_id)
