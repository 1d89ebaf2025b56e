"""Finds the buckets, queues and topics that a command of the AWS CLI creates."""

import re
from collections.abc import Sequence

from orrery.init.draft import REGION_VARIABLES
from plugin.images.commands import option
from plugin.images.replacement import LITERAL_NAME, Replacement


def convert_aws_command(words: Sequence[str], into: Replacement) -> bool:
    """Adds what a command creates, and returns whether that is the command's whole effect."""
    has_acl = option(words, "--acl") not in ("", "private")
    has_tags_or_grants = any(word.startswith(("--tags", "--grant-")) for word in words)
    if has_acl or has_tags_or_grants:
        return False
    _, _, location_constraint = option(words, "--create-bucket-configuration").partition("=")
    region = option(words, "--region")
    if {"sqs", "sns"}.isdisjoint(words):
        into.note_region(region or location_constraint)
    elif region:
        if into.environment.get("AWS_REGION", region) != region:  # `[create]` has one region.
            return False
        into.environment |= dict.fromkeys(REGION_VARIABLES, region)
    if "mb" in words:
        url = next((word for word in words if word.startswith("s3://")), "")
        return into.add_bucket(url.removeprefix("s3://").rstrip("/"))
    if "create-bucket" in words:
        return into.add_bucket(option(words, "--bucket")) and "--object-lock-enabled-for-bucket" not in words
    if "sns" in words and ("create-topic" in words or "subscribe" in words):
        return _convert_sns(words, into)
    name = option(words, "--queue-name")
    if "create-queue" in words and LITERAL_NAME.fullmatch(name) and not option(words, "--attributes"):
        into.resources["queues"][name] = {}
        return True
    return "configure" in words


def _convert_sns(words: Sequence[str], into: Replacement) -> bool:
    """Converts a topic, or the subscription of one of the job's queues to one of its topics."""
    pairs = [attribute.partition("=") for attribute in option(words, "--attributes").split(",") if attribute]
    is_plain = all(name.isalpha() and value.isalnum() for name, _, value in pairs)
    if not is_plain or any(word.startswith(("--data-protection-policy", "--cli-input")) for word in words):
        return False
    options = {"attributes": {name: value for name, _, value in pairs}} if pairs else {}
    if "create-topic" in words:
        topic = option(words, "--name")
        if not LITERAL_NAME.fullmatch(topic):
            return False
        into.resources["sns_topics"].setdefault(topic, {}).update(options)
        return True
    topic = _resource_name(option(words, "--topic-arn"))
    queue = _resource_name(option(words, "--notification-endpoint"))
    is_own_pair = topic in into.resources["sns_topics"] and queue in into.resources["queues"]
    if option(words, "--protocol") != "sqs" or not is_own_pair:
        return False
    entry = {"queue": queue, **options} if options else queue
    subscriptions = into.resources["sns_topics"][topic].setdefault("subscriptions", [])
    if entry not in subscriptions:
        subscriptions.append(entry)
    return True


def _resource_name(arn_or_url: str) -> str:
    return re.split("[:/]", arn_or_url)[-1]
