"""The operations that common clients send under another name than that of their method, so that a rule misses them."""

from typing import NamedTuple

from cluster.pipeline.request_pattern import RequestPattern


class Alternative(NamedTuple):
    """An operation that a client sends in place of `expected`."""

    protocol: str
    expected: str
    sent: str
    client: str
    pattern: str = ""
    """A pattern that matches both operations, if there is one."""


ALTERNATIVES = (
    Alternative("redis", "INCR", "INCRBY", "redis-py's incr()", "INCR*"),
    Alternative("redis", "DECR", "DECRBY", "redis-py's decr()", "DECR*"),
    Alternative("redis", "EVAL", "EVALSHA", "a registered script of most clients", "EVAL*"),
    Alternative("redis", "SET", "SETEX", "Spring's set() with a timeout", "SET*"),
    Alternative("redis", "HSET", "HMSET", "Spring's putAll()", "H*SET"),
    Alternative("redis", "EXPIRE", "PEXPIRE", "Spring's expire()", "*EXPIRE"),
    Alternative("redis", "DEL", "UNLINK", "StackExchange.Redis's KeyDelete()"),
    Alternative("s3", "ListObjects", "ListObjectsV2", "`aws s3 ls`", "ListObjects*"),
    Alternative("s3", "ListObjectsV2", "ListObjects", "boto3's Bucket.objects", "ListObjects*"),
    Alternative("sqs", "DeleteMessage", "DeleteMessageBatch", "Spring Cloud AWS's listener", "DeleteMessage*"),
    Alternative("ses", "SendEmail", "SendRawEmail", "django-ses", "Send*Email"),
)


def describe_missed_alternatives(pattern: RequestPattern) -> list[str]:
    """Returns a sentence with a remedy for each operation that the pattern matches without its alternative."""
    pattern = pattern._replace(resource="*")
    sentences = []
    for each in ALTERNATIVES:
        if pattern.matches(each.protocol, each.expected, ()) and not pattern.matches(each.protocol, each.sent, ()):
            remedy = f"{each.protocol}:{each.pattern} matches both" if each.pattern else "add a rule for it too"
            sentences.append(f"the rule does not match {each.sent}, which {each.client} sends; {remedy}")
    return sentences
