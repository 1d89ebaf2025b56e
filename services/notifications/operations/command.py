"""`orrery mail` lists, shows, deletes and waits for the messages in the inbox, through the Mailpit API."""

import argparse
import re
import sys
import time
from json import dumps, loads
from typing import Any
from urllib.parse import quote, urlencode

from plugin.arguments import add_data_dir, add_subcommand_parser
from plugin.errors import OperatorError
from runtime.terminal import MULTILINE_WHITESPACE, escape_unprintable, print_rows

POLL_INTERVAL_S = 0.2
_QUERY = "search terms, such as to:ann subject:welcome"
_ID = "the ID of a message, or `latest`"
_WHOLE_QUERY = re.compile(
    r'"| [-!]?(?:addressed|after|b?cc|before|from|has|is|larger|message-id|reply-to|smaller|subject|tag|to):\S',
    re.IGNORECASE,
)
_ACTIONS = {
    "list": ("list the newest messages", "", "", ""),
    "search": ("list the newest messages that match a query", "QUERY", "+", _QUERY),
    "show": ("print the headers, text and attachment names of a message", "ID", 1, _ID),
    "raw": ("print a message as it was received", "ID", 1, _ID),
    "delete": ("delete messages", "ID", "*", _ID),
    "wait": ("print the oldest matching unread message when there is one, and mark it as read", "QUERY", "*", _QUERY),
}
"""The help text of each action, and the name, number and help text of its arguments."""


class _Unavailable(OperatorError):
    """The inbox has no leader."""


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the subcommands and their arguments."""
    actions = command.add_subparsers(dest="action", metavar="|".join(_ACTIONS), required=True)
    for action, (text, name, count, argument_text) in _ACTIONS.items():
        parser = add_subcommand_parser(actions, action, text)
        if name:
            parser.add_argument("words", metavar=name, nargs=count, help=argument_text)  # type: ignore[arg-type]
        if action in ("list", "search"):
            parser.add_argument("--limit", metavar="N", type=int, default=50, help="list at most N (default: 50)")
        elif action == "delete":
            parser.add_argument("--all", dest="deletes_all", action="store_true", help="delete every message")
        elif action == "wait":
            parser.add_argument("--timeout", metavar="SECONDS", type=float, default=30.0, help="(default: 30)")
        if name == "QUERY":
            _accept_negated_terms(parser)
        add_data_dir(parser)


def _accept_negated_terms(parser: Any) -> None:
    """Makes words such as `-has:attachment` positional. argparse has no public interface for that."""
    parse = parser._parse_optional
    parser._parse_optional = lambda word: parse(word) if word.startswith("--") or word == "-h" else None


def run(action: str, data_dir: str, *, json: bool, **options: Any) -> int:
    """Runs a subcommand and returns its exit code. Raises OperatorError."""
    words: list[str] = options.get("words", [])
    # The shell has removed the quotes from subject:"two words", unless the word is a whole query.
    query = " ".join(f'"{word}"' if " " in word and not _WHOLE_QUERY.search(word) else word for word in words)
    if action in ("list", "search"):
        messages = _search(data_dir, query, options["limit"])
        print_rows(messages if json else [*map(_row, messages)], as_json=json)
    elif action == "delete":
        if bool(words) == options["deletes_all"]:
            raise OperatorError("give either the IDs of messages or --all", code=2)
        ids = [loads(_request(data_dir, f"message/{quote(word, safe='')}?peek=true"))["ID"] for word in words]
        _request(data_dir, "messages", "DELETE", dumps({"IDs": ids}).encode())
    elif action == "raw":
        raw = _request(data_dir, f"message/{quote(words[0], safe='')}/raw")
        if json or sys.stdout.isatty():
            text = raw.decode(errors="backslashreplace")
            print(dumps(text) if json else _printable(text))
        else:
            rest = memoryview(raw)
            while rest:  # With PYTHONUNBUFFERED, a write can be partial.
                rest = rest[sys.stdout.buffer.write(rest) :]
    else:
        target = (
            f"{quote(words[0], safe='')}?peek=true" if action == "show" else _wait(data_dir, query, options["timeout"])
        )
        message = loads(_request(data_dir, f"message/{target}"))
        print(dumps(message) if json else _format(message))
    return 0


def _request(data_dir: str, path: str, method: str = "GET", body: bytes = b"") -> bytes:
    from plugin.service_api import ServiceApiClient, call_blocking

    async def send(client: ServiceApiClient) -> tuple[int, bytes]:
        client.port = "mail"
        client.reads_from_ready_node = True
        return await client.forward(f"/api/v1/{path}", method, body)

    status, response = call_blocking("notifications", data_dir, send)
    if status != 200:
        raise (_Unavailable if status == 503 else OperatorError)(response.decode(errors="replace").strip())
    return response


def _search(data_dir: str, query: str, limit: int) -> Any:
    parameters = urlencode({"query": query, "limit": limit})
    return loads(_request(data_dir, f"{'search' if query else 'messages'}?{parameters}"))["messages"]


def _wait(data_dir: str, query: str, timeout_s: float) -> Any:
    """Returns the ID of the oldest of the newest 1,000 unread messages that match."""
    deadline_s = time.monotonic() + timeout_s
    while True:
        try:
            if messages := _search(data_dir, f"is:unread {query}", 1000):
                return messages[-1]["ID"]
        except _Unavailable:
            if time.monotonic() >= deadline_s:
                raise
        if time.monotonic() >= deadline_s:
            raise OperatorError(f"no unread message matched within {timeout_s:g} s")
        time.sleep(POLL_INTERVAL_S)


def _row(message: Any) -> dict[str, object]:
    return {
        "id": message["ID"],
        "received": message["Created"][:19] + "Z",
        "read": "yes" if message["Read"] else "no",
        "from": (message["From"] or {}).get("Address"),
        "to": [each["Address"] for each in message["To"] or message["Cc"] or message["Bcc"] or ()],
        "subject": message["Subject"],
    }


def _format(message: Any) -> str:
    lines = [f"ID: {message['ID']}", f"Date: {message['Date']}"]
    sender = message["From"] if any(message["From"].values()) else {"Name": "", "Address": message["ReturnPath"]}
    for name in ("From", "To", "Cc", "Bcc", "ReplyTo"):
        addresses = [sender] if name == "From" else message[name] or ()
        if text := ", ".join("{Name} <{Address}>".format(**each).strip() for each in addresses if each):
            lines.append(f"{name}: {text}")
    lines.append(f"Subject: {message['Subject']}")
    lines += ["Attachment: {FileName} ({ContentType}, {Size} bytes)".format(**each) for each in message["Attachments"]]
    return "\n".join([*map(escape_unprintable, lines), "", _printable(message["Text"].rstrip())])


def _printable(text: str) -> str:
    return escape_unprintable(text.replace("\r\n", "\n"), MULTILINE_WHITESPACE)
