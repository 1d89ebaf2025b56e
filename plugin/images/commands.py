"""Reads a container's shell commands and their options. It runs nothing."""

import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath

from plugin.images.container import Container

_SHELLS = ("sh", "bash", "ash", "dash")
_KEYWORDS = frozenset({"until", "while", "if", "then", "else", "do", "done", "fi", "exec", "!", "{", "}"})
_TOKEN = re.compile(
    r"""[^\S\n]++|\#[^\n]*+|(?P<redirection>[0-9]?[<>]++&?|&>++)|(?P<separator>[;&|()\n])
    |(?P<word>(?>[^\s;&|()<>'"\\]|\\.|'[^']*+'|"(?>[^"\\]|\\.)*+")++)""",
    re.VERBOSE | re.DOTALL,
)


def simple_commands(container: Container, program: str = "") -> list[list[str]]:
    """Returns the commands that a container runs, each as its words. `program` is the image's own entry point."""
    default_entrypoint = [program] if program else []
    words = [*(container.entrypoint or default_entrypoint), *container.command]
    # A script has the form `SHELL -c SCRIPT`, where `-c` can be the end of several options, as in `-ec`.
    is_script = len(words) > 2 and PurePosixPath(words[0]).name in _SHELLS and words[1].endswith("c")
    try:
        commands = list(_split_script(words[2])) if is_script else [words]
    except ValueError:
        commands = [words]
    return [[PurePosixPath(path).name, *arguments] for path, *arguments in filter(None, commands)]


def _split_script(script: str) -> Iterator[list[str]]:
    """Yields a script's commands without comments and redirections. Raises ValueError for an unclosed quote."""
    script = script.replace("\\\n", " ")
    words: list[str] = []
    is_redirection_target = False
    position = 0
    while position < len(script):
        token = _TOKEN.match(script, position)
        if token is None:
            raise ValueError("unclosed quote")
        position = token.end()
        if token.lastgroup == "separator":
            yield words
            words = []
        elif token.lastgroup == "redirection":
            is_redirection_target = True
        elif token.lastgroup == "word":
            word = "".join(shlex.split(token[0])).strip()
            if not word:  # YAML folds a continuation line into an escaped space.
                continue
            is_leading_keyword = not words and word in _KEYWORDS
            if not is_redirection_target and not is_leading_keyword:
                words.append(word)
            is_redirection_target = False
    yield words


def option(words: Sequence[str], name: str) -> str:
    """Returns the value of `NAME VALUE` or `NAME=VALUE` among the words, or an empty string."""
    return next(iter(options(words, name)), "")


def options(words: Sequence[str], name: str) -> Iterator[str]:
    """Yields the value of each occurrence of an option."""
    for word, following in zip(words, [*words[1:], ""], strict=False):
        if word.startswith(f"{name}="):
            yield word.removeprefix(f"{name}=")
        elif word == name and not following.startswith("--"):
            yield following


def port_number(text: str, default: int) -> int:
    """Returns the number in an option or a variable, or `default` unless it has one to five digits."""
    return int(text) if re.fullmatch(r"[0-9]{1,5}", text) else default
