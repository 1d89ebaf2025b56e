"""Renders SES's templates. Like SES, it escapes no HTML. Invalid input raises ValueError.

Most templates have only placeholders, which are substituted here. All others are rendered by `handlebars_process.py`.
"""

import asyncio
import re
import sys
from contextlib import suppress
from typing import Any

import msgspec

from services.notifications.ses.shapes import Body, Pair, Simple, Template, Text
from structures.json_values import decode_json_object

PLACEHOLDERS_MAX = 5000
RENDERED_CHARACTERS_MAX = 4 << 20
CPU_S_MAX = 5
"""The CPU time for the templates of one request."""
MEMORY_BYTES_MAX = 256 << 20
UNSUBSCRIBE_NAME = "amazonSESUnsubscribeUrl"
UNSUBSCRIBE_URL = "https://unsubscribe.invalid/"
_PLACEHOLDER = re.compile(r"\{\{(\{[^{}]{1,200}\}|[^{}]{1,200})\}\}")
_BLOCK_OR_PARTIAL = re.compile(r"(?<!\\)\{\{~?[#^>]")
_PROGRAM = __file__.removesuffix("templates.py") + "handlebars_process.py"


class _NeedsHandlebars(Exception):
    """A tag is not a placeholder for a scalar in the data."""


class Renderer:
    """Renders the messages of one request. It starts a process when one is first needed, which `aclose` ends."""

    def __init__(self, *, has_contact_list: bool = False) -> None:
        self._reserved = {UNSUBSCRIBE_NAME: UNSUBSCRIBE_URL} if has_contact_list else {}
        self._process: asyncio.subprocess.Process | None = None

    async def render(
        self, parts: list[str], template: Template, replacement_data: str, replacement_headers: list[Pair]
    ) -> Simple:
        """Returns the content of a message. `parts` are the subject, the text and the HTML."""
        data: dict[str, Any] = dict(self._reserved)
        for document in (template.template_data, replacement_data):
            data |= decode_json_object(document)
        try:
            subject, text, html = [await _substitute(part, data) for part in parts]
        except _NeedsHandlebars:
            subject, text, html = await self._render_in_child(parts, data)
        replaced = {header.name.lower() for header in replacement_headers}
        headers = [header for header in template.headers if header.name.lower() not in replaced] + replacement_headers
        body = Body(Text(text) if text else None, Text(html) if html else None)
        return Simple(Text(subject), body, headers, template.attachments)

    async def _render_in_child(self, parts: list[str], data: dict[str, Any]) -> list[str]:
        if self._process is None:
            limits = map(str, (CPU_S_MAX, MEMORY_BYTES_MAX, RENDERED_CHARACTERS_MAX))
            self._process = await asyncio.create_subprocess_exec(
                sys.executable,
                "-P",
                _PROGRAM,
                *limits,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                limit=MEMORY_BYTES_MAX,
            )
        stdin = self._process.stdin
        stdout = self._process.stdout
        assert stdin is not None
        assert stdout is not None
        if not stdin.is_closing():
            stdin.write(msgspec.json.encode([parts, data]) + b"\n")
        line = await stdout.readline()
        if not line.endswith(b"\n"):
            if await self._process.wait() > 0:
                raise RuntimeError("the process that renders templates has failed; see its error output")
            raise ValueError(f"The templates of a request can take at most {CPU_S_MAX} s of CPU time.")
        result: list[str] | str = msgspec.json.decode(line)
        if isinstance(result, str):
            raise ValueError(f"The template cannot be rendered: {result}.")
        return result

    async def aclose(self) -> None:
        if self._process is not None:
            with suppress(ProcessLookupError):
                self._process.kill()
            await self._process.communicate()


def check_inline_template(parts: list[str]) -> None:
    """Rejects what SES supports only in a stored template."""
    if any(map(_BLOCK_OR_PARTIAL.search, parts)):
        raise ValueError("TemplateContent supports only simple substitutions. Use a stored template for blocks.")


def insert_unsubscribe_url(body: Body) -> None:
    """Replaces SES's reserved placeholder in the body of a message without a template."""
    for part in (body.text, body.html):
        if part is not None:
            part.data = part.data.replace("{{" + UNSUBSCRIBE_NAME + "}}", UNSUBSCRIBE_URL)


async def _substitute(text: str, data: dict[str, Any]) -> str:
    await asyncio.sleep(0)
    if text.count("{{") > PLACEHOLDERS_MAX:
        raise ValueError(f"A part of a template has at most {PLACEHOLDERS_MAX} placeholders.")
    if "\\{{" in text:  # A backslash escapes a tag.
        raise _NeedsHandlebars
    pieces = _PLACEHOLDER.split(text)  # The odd indexes hold the placeholders.
    # The text of each scalar is cached by identity, because converting a long integer takes quadratic time.
    scalars: dict[int, str] = {}
    for index in range(1, len(pieces), 2):
        value = _look_up(pieces[index], data)
        if isinstance(value, str):
            pieces[index] = value
            continue
        if id(value) not in scalars:
            scalars[id(value)] = "" if value is None else str(value).lower()
        pieces[index] = scalars[id(value)]
    if sum(map(len, pieces)) > RENDERED_CHARACTERS_MAX:
        raise ValueError(f"A rendered part of a template has at most {RENDERED_CHARACTERS_MAX} characters.")
    return "".join(pieces)


def _look_up(placeholder: str, data: dict[str, Any]) -> object:
    """Returns the scalar at a placeholder's dot-separated path. Raises _NeedsHandlebars if there is none."""
    value: Any = data
    for key in placeholder.strip("{}").strip().split("."):
        if not isinstance(value, dict) or key not in value:
            raise _NeedsHandlebars
        value = value[key]
    if isinstance(value, dict | list):
        raise _NeedsHandlebars
    return value
