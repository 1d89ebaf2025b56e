"""Finds the buckets, queues and topics that a container's shell commands create. It runs nothing."""

import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath

from orrery.init.compose import Container
from orrery.init.draft import Replacement

_SHELLS = ("sh", "bash", "ash", "dash")
_KEYWORDS = frozenset({"until", "while", "if", "then", "else", "do", "done", "fi", "exec", "!", "{", "}"})
_WITHOUT_EFFECT = frozenset({"cub", "echo", "exit", "false", "nc", "set", "sleep", "tail", "true", "wait", ":"})
_MC_WITHOUT_EFFECT = frozenset({"alias", "config", "ls", "ping", "ready", "rm", "stat"})
"""A new cluster has no objects, so `rm` also has no effect."""
_MB_OPTIONS = frozenset({
    "-p", "--ignore-existing", "--with-versioning", "--region", "--insecure", "-q", "--quiet", "--json", "--debug",
    "--no-color",
})  # fmt: skip
_TOKEN = re.compile(
    r"""[^\S\n]++|\#[^\n]*+|(?P<redirection>[0-9]?[<>]++&?|&>++)|(?P<separator>[;&|()\n])
    |(?P<word>(?>[^\s;&|()<>'"\\]|\\.|'[^']*+'|"(?>[^"\\]|\\.)*+")++)""",
    re.VERBOSE | re.DOTALL,
)
_LITERAL_NAME = re.compile(r"[\w.-]{1,255}", re.ASCII)


def simple_commands(container: Container, program: str = "") -> list[list[str]]:
    """Returns the commands that a container runs, each as its words. `program` is the image's own entry point."""
    words = [*(container.entrypoint or filter(None, [program])), *container.command]
    is_script = len(words) > 2 and PurePosixPath(words[0]).name in _SHELLS and words[1].endswith("c")
    try:
        commands = list(_split_script(words[2])) if is_script else [words]
    except ValueError:
        commands = [words]
    return [[PurePosixPath(each[0]).name, *each[1:]] for each in commands if each]


def _split_script(script: str) -> Iterator[list[str]]:
    """Yields a script's commands without comments and redirections. Raises ValueError for an unclosed quote."""
    script = script.replace("\\\n", " ")
    words: list[str] = []
    is_target = False
    at = 0
    while at < len(script):
        if (token := _TOKEN.match(script, at)) is None:
            raise ValueError("unclosed quote")
        at = token.end()
        if token.lastgroup == "separator":
            yield words
            words = []
        elif token.lastgroup == "redirection":
            is_target = True
        # YAML folds a continuation line into an escaped space.
        elif token.lastgroup == "word" and (word := "".join(shlex.split(token[0])).strip()):
            if not is_target and (words or word not in _KEYWORDS):
                words.append(word)
            is_target = False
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


def convert_command(words: Sequence[str], into: Replacement) -> bool:
    """Adds what a command creates, and returns whether that is the command's whole effect."""
    if words[0] in _WITHOUT_EFFECT:
        return True
    if words[0] == "mc":
        return _convert_mc(words, into)
    if words[0] in ("aws", "awslocal"):
        return _convert_aws(words, into)
    if words[0].removesuffix(".sh") == "kafka-topics":
        if "--create" not in words:
            return "--list" in words or "--describe" in words
        return add_topic(into, option(words, "--topic"), option(words, "--partitions"), *options(words, "--config"))
    if list(words[:3]) == ["rpk", "topic", "create"]:
        return _convert_rpk(words[3:], into)
    return False


def add_bucket(into: Replacement, name: str, **settings: bool) -> bool:
    """Adds a bucket, and returns False instead if the name is not literal, as in a shell loop."""
    if is_literal := bool(_LITERAL_NAME.fullmatch(name)):
        into.buckets.setdefault(name, {}).update(settings)
    return is_literal


def add_topic(into: Replacement, name: str, partitions: str, *config: str) -> bool:
    """Adds a topic with `KEY=VALUE` settings, and returns False instead if an argument is not literal."""
    if not _LITERAL_NAME.fullmatch(name) or not re.fullmatch(r"[0-9]{0,5}", partitions):
        return False
    topic = into.topics.setdefault(name, {})
    if partitions:
        topic["partitions"] = int(partitions)
    if config:
        topic["config"] = {key: value for key, _, value in (each.partition("=") for each in config)}
    return True


def note_grant(into: Replacement, bucket: str) -> None:
    """Reports anonymous access. It is never converted, because it may be conditional, revoked or another server's."""
    into.notes.append(f"anonymous access to {bucket} is not converted; `public = true` for the bucket allows reads")


def _convert_mc(words: Sequence[str], into: Replacement) -> bool:
    arguments = [word for word in words[1:] if not word.startswith("-")]
    buckets = [word.partition("/")[2].rstrip("/") for word in arguments if "/" in word]
    match arguments:
        case ["mb", *_]:
            _note_region(into, option(words, "--region"))
            settings = {"versioning": True} if "--with-versioning" in words else {}
            is_converted = bool(buckets) and all(add_bucket(into, each, **settings) for each in buckets)
            return is_converted and {word.partition("=")[0] for word in words if word.startswith("-")} <= _MB_OPTIONS
        case ["rb", *_]:
            for bucket in buckets:
                into.buckets.pop(bucket, None)
            return True
        case ["version", "enable", _] if buckets:
            return add_bucket(into, buckets[0], versioning=True)
        case ["anonymous" | "policy", "set", access, _] | ["policy", access, _] if buckets:
            if access in ("download", "public"):
                note_grant(into, buckets[0])
            return access in ("download", "public", "none", "private") and add_bucket(into, buckets[0])
    return bool(arguments) and arguments[0] in _MC_WITHOUT_EFFECT


def _convert_rpk(arguments: Sequence[str], into: Replacement) -> bool:
    """Converts `rpk topic create`, whose topics and options can be in any order."""
    names = []
    partitions = ""
    config = []
    remaining = iter(arguments)
    for word in remaining:
        if not word.startswith("-"):
            names.append(word)
        elif word != "--if-not-exists":
            name, _, value = word.partition("=") if word.startswith("--") else (word[:2], "", word[2:].lstrip("="))
            value = value or next(remaining, "")
            if name in ("-p", "--partitions"):
                partitions = value
            elif name in ("-c", "--topic-config"):
                config.append(value)
            elif name not in ("-r", "--replicas", "-X", "--brokers"):
                return False
    return bool(names) and all(add_topic(into, name, partitions, *config) for name in names)


def _convert_aws(words: Sequence[str], into: Replacement) -> bool:
    if option(words, "--acl") not in ("", "private") or any(word.startswith(("--tags", "--grant-")) for word in words):
        return False
    _note_region(into, option(words, "--region") or option(words, "--create-bucket-configuration").partition("=")[2])
    if "mb" in words:
        return add_bucket(into, next((word[5:].rstrip("/") for word in words if word.startswith("s3://")), ""))
    if "create-bucket" in words:
        return add_bucket(into, option(words, "--bucket")) and "--object-lock-enabled-for-bucket" not in words
    if "sns" in words and ("create-topic" in words or "subscribe" in words):
        return _convert_sns(words, into)
    name = option(words, "--queue-name")
    if "create-queue" in words and _LITERAL_NAME.fullmatch(name) and not option(words, "--attributes"):
        into.queues[name] = {}
        return True
    return "configure" in words


def _convert_sns(words: Sequence[str], into: Replacement) -> bool:
    """Converts a topic, or the subscription of one of the job's queues to one of its topics."""
    pairs = [each.partition("=") for each in option(words, "--attributes").split(",") if each]
    is_plain = all(name.isalpha() and value.isalnum() for name, _, value in pairs)
    if not is_plain or any(word.startswith(("--data-protection-policy", "--cli-input")) for word in words):
        return False
    options = {"attributes": {name: value for name, _, value in pairs}} if pairs else {}
    if "create-topic" in words:
        topic = option(words, "--name")
        if not _LITERAL_NAME.fullmatch(topic):
            return False
        into.sns_topics.setdefault(topic, {}).update(options)
        return True
    topic, queue = (re.split("[:/]", option(words, each))[-1] for each in ("--topic-arn", "--notification-endpoint"))
    if option(words, "--protocol") != "sqs" or topic not in into.sns_topics or queue not in into.queues:
        return False
    entry = {"queue": queue, **options} if options else queue
    if entry not in (entries := into.sns_topics[topic].setdefault("subscriptions", [])):
        entries.append(entry)
    return True


def _note_region(into: Replacement, region: str) -> None:
    note = f"its region {region} is not converted; set AWS_REGION in [env]"
    if region not in ("", "us-east-1") and note not in into.notes:
        into.notes.append(note)
