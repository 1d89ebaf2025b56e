"""`orrery mail` lists, shows, deletes and waits for the messages in the inbox, through the Mailpit API."""

import argparse
import re
import sys
import time
from json import dumps, loads
from typing import Any, Literal, NamedTuple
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
WAIT_MESSAGES_MAX = 1000


class _Subcommand(NamedTuple):
    help: str
    metavar: str = ""
    """The name of the positional arguments, or empty if there are none."""
    nargs: int | Literal["+", "*"] = 1
    argument_help: str = ""


_ACTIONS = {
    "list": _Subcommand("list the newest messages"),
    "search": _Subcommand("list the newest messages that match a query", "QUERY", "+", _QUERY),
    "show": _Subcommand("print the headers, text and attachment names of a message", "ID", 1, _ID),
    "raw": _Subcommand("print a message as it was received", "ID", 1, _ID),
    "delete": _Subcommand("delete messages", "ID", "*", _ID),
    "wait": _Subcommand(
        "print the oldest matching unread message when there is one, and mark it as read", "QUERY", "*", _QUERY
    ),
}


class _Unavailable(OperatorError):
    """The inbox has no leader."""


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the subcommands and their arguments."""
    actions = command.add_subparsers(dest="action", metavar="|".join(_ACTIONS), required=True)
    for action, subcommand in _ACTIONS.items():
        parser = add_subcommand_parser(actions, action, subcommand.help)
        if subcommand.metavar:
            parser.add_argument(
                "words", metavar=subcommand.metavar, nargs=subcommand.nargs, help=subcommand.argument_help
            )
        if action in ("list", "search"):
            parser.add_argument("--limit", metavar="N", type=int, default=50, help="list at most N (default: 50)")
        elif action == "delete":
            parser.add_argument("--all", dest="deletes_all", action="store_true", help="delete every message")
        elif action == "wait":
            parser.add_argument("--timeout", metavar="SECONDS", type=float, default=30.0, help="(default: 30)")
        if subcommand.metavar == "QUERY":
            _accept_negated_terms(parser)
        add_data_dir(parser)


def _accept_negated_terms(parser: Any) -> None:
    """Makes words such as `-has:attachment` positional. argparse has no public interface for that."""
    parse = parser._parse_optional

    def parse_optional(word: str) -> Any:
        is_option = word.startswith("--") or word == "-h"
        return parse(word) if is_option else None

    parser._parse_optional = parse_optional


def run(action: str, data_dir: str, *, json: bool, **options: Any) -> int:
    """Runs a subcommand and returns its exit code. Raises OperatorError."""
    words: list[str] = options.get("words", [])
    query = " ".join(map(_restore_quotes, words))
    match action:
        case "list" | "search":
            messages = _search(data_dir, query, options["limit"])
            rows = messages if json else [_row(message) for message in messages]
            print_rows(rows, as_json=json)
        case "delete":
            if bool(words) == options["deletes_all"]:
                raise OperatorError("give either the IDs of messages or --all", code=2)
            ids = [_peek(data_dir, word)["ID"] for word in words]
            _request(data_dir, "messages", "DELETE", dumps({"IDs": ids}).encode())
        case "raw":
            _print_raw(_request(data_dir, f"message/{quote(words[0], safe='')}/raw"), json=json)
        case "show":
            _print_message(_peek(data_dir, words[0]), json=json)
        case "wait":
            mail_id = _wait(data_dir, query, options["timeout"])
            _print_message(loads(_request(data_dir, f"message/{mail_id}")), json=json)
    return 0


def _restore_quotes(word: str) -> str:
    """Restores the quotes that the shell has removed from subject:"two words", unless the word is a whole query."""
    if " " in word and not _WHOLE_QUERY.search(word):
        return f'"{word}"'
    return word


def _peek(data_dir: str, mail_id: str) -> Any:
    """Returns a message without marking it as read."""
    return loads(_request(data_dir, f"message/{quote(mail_id, safe='')}?peek=true"))


def _print_message(message: Any, *, json: bool) -> None:
    print(dumps(message) if json else _format(message))


def _print_raw(raw: bytes, *, json: bool) -> None:
    if json or sys.stdout.isatty():
        text = raw.decode(errors="backslashreplace")
        print(dumps(text) if json else _printable(text))
        return
    rest = memoryview(raw)
    while rest:  # With PYTHONUNBUFFERED, a write can be partial.
        written = sys.stdout.buffer.write(rest)
        rest = rest[written:]


def _request(data_dir: str, path: str, method: str = "GET", body: bytes = b"") -> bytes:
    from plugin.service_api import ServiceApiClient, call_blocking

    async def send(client: ServiceApiClient) -> tuple[int, bytes]:
        client.port = "mail"
        client.reads_from_ready_node = True
        return await client.forward(f"/api/v1/{path}", method, body)

    status, response = call_blocking("notifications", data_dir, send)
    if status == 200:
        return response
    problem = response.decode(errors="replace").strip()
    if status == 503:
        raise _Unavailable(problem)
    raise OperatorError(problem)


def _search(data_dir: str, query: str, limit: int) -> Any:
    parameters = urlencode({"query": query, "limit": limit})
    route = "search" if query else "messages"
    return loads(_request(data_dir, f"{route}?{parameters}"))["messages"]


def _wait(data_dir: str, query: str, timeout_s: float) -> Any:
    """Returns the ID of the oldest of the newest WAIT_MESSAGES_MAX unread messages that match."""
    deadline_s = time.monotonic() + timeout_s
    while True:
        try:
            if messages := _search(data_dir, f"is:unread {query}", WAIT_MESSAGES_MAX):
                return messages[-1]["ID"]
        except _Unavailable:
            if time.monotonic() >= deadline_s:
                raise
        if time.monotonic() >= deadline_s:
            raise OperatorError(f"no unread message matched within {timeout_s:g} s")
        time.sleep(POLL_INTERVAL_S)


def _row(message: Any) -> dict[str, object]:
    recipients = message["To"] or message["Cc"] or message["Bcc"] or ()
    return {
        "id": message["ID"],
        "received": message["Created"][:19] + "Z",
        "read": "yes" if message["Read"] else "no",
        "from": (message["From"] or {}).get("Address"),
        "to": [recipient["Address"] for recipient in recipients],
        "subject": message["Subject"],
    }


def _format(message: Any) -> str:
    lines = [f"ID: {message['ID']}", f"Date: {message['Date']}"]
    sender = message["From"]
    if not any(sender.values()):
        sender = {"Name": "", "Address": message["ReturnPath"]}
    mailboxes = {"From": [sender]}
    mailboxes |= {name: message[name] or [] for name in ("To", "Cc", "Bcc", "ReplyTo")}
    for name, addresses in mailboxes.items():
        text = _format_mailboxes(addresses)
        if text:
            lines.append(f"{name}: {text}")
    lines.append(f"Subject: {message['Subject']}")
    lines += ["Attachment: {FileName} ({ContentType}, {Size} bytes)".format(**part) for part in message["Attachments"]]
    return "\n".join([*map(escape_unprintable, lines), "", _printable(message["Text"].rstrip())])


def _format_mailboxes(mailboxes: Any) -> str:
    return ", ".join("{Name} <{Address}>".format(**mailbox).strip() for mailbox in mailboxes if mailbox)


def _printable(text: str) -> str:
    return escape_unprintable(text.replace("\r\n", "\n"), MULTILINE_WHITESPACE)
