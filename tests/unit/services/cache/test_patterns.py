"""The index of PSUBSCRIBE patterns."""

import random

from services.cache.algorithms import patterns
from services.cache.algorithms.glob import matcher
from services.cache.algorithms.patterns import PatternIndex


def test_index_matches_linear_scan():
    choose = random.Random(1)
    index = PatternIndex()
    added = []
    for _ in range(3000):
        pattern = bytes(choose.choices(b"aabb**?[]\\^-", k=choose.randrange(6)))
        if pattern in added:
            added.remove(pattern)
            index.remove(pattern)
        elif len(added) < 200:
            added.append(pattern)
            index.add(pattern)
        channel = bytes(choose.choices(b"aaabbb*]\\", k=choose.randrange(5)))
        assert index.matching(channel) == [each for each in added if matcher(each)(channel)]


def test_publish_tries_only_patterns_whose_literals_are_in_the_channel(client, monkeypatch):
    tried = []
    monkeypatch.setattr(patterns, "matcher", lambda each: lambda text: tried.append(each) or matcher(each)(text))
    subscriber = client.new_client()
    for number in range(500):
        subscriber("PSUBSCRIBE", f"user:{number}:*", f"user:*:{number}", f"*:{number}:*")
    assert client("PUBLISH", "user:7:42", "x") == 3
    assert sorted(tried) == [b"*:7:*", b"user:*:42", b"user:7:*"]
    subscriber("PUNSUBSCRIBE")
    assert client("PUBLISH", "user:7:42", "x") == 0
