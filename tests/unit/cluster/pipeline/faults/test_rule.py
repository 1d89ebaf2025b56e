"""Tests the syntax of fault rules."""

import random
from contextlib import suppress

import pytest

from cluster.pipeline.faults.rule import KINDS, Rule, escape_resource


@pytest.mark.parametrize(
    ("text", "pattern", "rest"),
    [
        (
            "dynamodb:UpdateItem:orders#1 drop-response",
            ("dynamodb", "updateitem", "orders"),
            (1, "drop-response", "", 0),
        ),
        ("s3:PutObject error=SlowDown", ("s3", "putobject", "*"), (0, "error", "SlowDown", 0)),
        (" redis:EXEC#12\tdelay=1.5s\n", ("redis", "exec", "*"), (12, "delay", "", 1.5)),
        ("redis:GET:a b:c#d#2  delay-response=20ms", ("redis", "get", "a b:c#d"), (2, "delay-response", "", 0.02)),
    ],
)
def test_a_rule_is_parsed(text, pattern, rest):
    assert Rule.parse(text)[1:] == (pattern, *rest, "")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("redis:GET", "expected PROTOCOL:OPERATION"),
        ("redis drop-request", "expected PROTOCOL:OPERATION"),
        ("redis:GET#0 error", "counts from 1"),
        ("redis:GET drop-respons", "did you mean drop-response"),
        ("redis:GET delay=2", "needs a duration with a unit"),
        ("redis:GET delay=-2s", "must be above 0"),
        ("redis:GET stale=1", "takes no value"),
        ("redis:GET error=", "not the name of an error"),
        ("redis:GET:\udcff error", "valid Unicode"),
    ],
)
def test_a_malformed_rule_is_rejected(text, message):
    with pytest.raises(ValueError, match=message):
        Rule.parse(text)


@pytest.mark.parametrize("name", ["a#1", "[x]*?", "ends with a space ", "line\nbreak", "]", "é:!"])
def test_an_escaped_resource_matches_only_itself(name):
    rule = Rule.parse(f"redis:GET:{escape_resource(name)} error")
    assert not rule.nth
    assert rule.pattern.matches("redis", "GET", [name])
    assert not rule.pattern.matches("redis", "GET", [f"{name}x", "xyz"])


def test_random_text_is_parsed_or_rejected():
    generator = random.Random(1)
    parts = [*KINDS, *":#= *[]\\\0", "s3", "1", "9" * 30, "2s", "1e9h", "é"]
    parsed = 0
    for _ in range(5000):
        text = "a:" + "".join(generator.choices(parts, k=generator.randrange(6))) + generator.choice(["", " error"])
        with suppress(ValueError):
            rule = Rule.parse(text)
            rule.pattern.matches("a", "b", ["c"])
            assert Rule.parse(rule.text) == rule
            parsed += 1
    assert parsed > 1000
