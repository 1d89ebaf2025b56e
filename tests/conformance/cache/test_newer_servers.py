"""The commands of Redis 8 and DUMP payloads, compared with real servers."""

import random

import hiredis
import pytest

from services.cache.node import Node
from services.cache.protocol.reply import CommandError
from services.cache.protocol.writer import encode_error, encode_reply
from tests.conformance.cache.servers import BINARIES, contents, server
from tests.unit.services.cache.client import Client, ManualClock, SeededRandomness, databases_of
from tests.unit.services.cache.sample_data import FAR_MS, fill

COMMANDS = 3000
HASHES = """
HSET k f v | HSET k f v f v | HSETNX k f v | HDEL k f | HINCRBY k f 1 | HINCRBYFLOAT k f 1.5 | HLEN k | HMGET k f f
HPEXPIREAT k t [c] FIELDS 2 f f | HPEXPIREAT k t [c] FIELDS 1 f [c] | HEXPIREAT k s [c] FIELDS n f f
HEXPIRE k 0 FIELDS 1 f
HPEXPIRETIME k FIELDS 2 f f | HEXPIRETIME k FIELDS n f | HPERSIST k FIELDS n f f | HGETDEL k FIELDS n f f
HGETEX k PXAT t FIELDS 2 f f | HGETEX k [PERSIST] FIELDS n f | HGETEX k FIELDS 1 f EXAT s
HGETEX k [o] [t] [o] FIELDS 1 f
HSETEX k [x] PXAT t FIELDS 2 f v f v | HSETEX k [x] [KEEPTTL] FIELDS n f v | HSETEX k [x] [x] [o] [t] FIELDS 1 f v
COPY k k REPLACE | RENAME k k | EXISTS k | DEL k | SET w v | HGETEX w FIELDS 1 f | HTTL w FIELDS 1 f
HSETEX w FIELDS 1 f v
"""
STRINGS = """
SET k v | SET k v q v [GET] [KEEPTTL] | SET k v d h [GET] | SET k v q v PXAT t | SET k v NX q v | SET k v q | DIGEST k
DELEX k | DELEX k q v | DELEX k d h | DELEX k d v | DELEX k [v] [v] | GET k | PEXPIRETIME k | HSET k f v | APPEND k v
MSETEX 2 k v k v [NX] [XX] [KEEPTTL] | MSETEX n k v k v [PXAT] [t] | MSETEX 1 k v [NX] EXAT s | DEL k
"""
STREAMS = """
XADD k 1-* f v | XADD k 1-* f v | XADD k 1-* f v | XADD k [p] MAXLEN n 1-* f v | XTRIM k MAXLEN n [p]
XTRIM k [p] MINID e
XGROUP CREATE k g 0 MKSTREAM | XGROUP DESTROY k g | XREADGROUP GROUP g g COUNT 3 STREAMS k > | XACK k g e | XDEL k e
XDELEX k [p] IDS 2 e e | XDELEX k IDS n e [p] [p] | XACKDEL k g [p] IDS 2 e e | XACKDEL k g [p] IDS n e | XLEN k | DEL k
XREADGROUP GROUP g g STREAMS k > | XRANGE k - + | XPENDING k g | XDELEX k p p p
"""
ARGUMENTS = {
    "k": ("a", "b"),
    "f": ("one", "two", "three"),
    "v": ("1", "2", "v" * 70),
    "n": (1, 1, 2, 2, 0, 3, "x"),
    "t": (FAR_MS, FAR_MS + 1, FAR_MS + 1500, (1 << 46) - 1, 1 << 46, 1, 0, -1, "x"),
    "s": (FAR_MS // 1000, FAR_MS // 1000 + 1, 1),
    "c": ("NX", "XX", "gt", "LT"),
    "x": ("FNX", "fxx"),
    "o": ("PXAT", "PERSIST", "KEEPTTL", "other"),
    "q": ("IFEQ", "ifne"),
    "d": ("IFDEQ", "IFDNE"),
    "h": ("65cd25028f98f158", "65CD25028F98F158", "0000000000000000"),
    "p": ("KEEPREF", "DELREF", "acked"),
    "g": ("first", "second"),
    "e": ("1-0", "1-1", "1-2", "1-3", "1-5", "1-8", "x"),
}


def over_resp(client):
    """Returns a function that runs a command and returns its reply as a real client would see it."""

    def execute(*words):
        reader = hiredis.Reader()
        try:
            reader.feed(encode_reply(client(*words), 2))
        except CommandError as error:
            reader.feed(encode_error(error))
        return reader.gets()

    return execute


def new_client():
    clock = ManualClock()
    return Client(Node(clock, SeededRandomness()), clock)


@pytest.mark.parametrize("templates", [HASHES, STRINGS, STREAMS], ids=["hashes", "strings", "streams"])
def test_replies_and_data_match_redis_8(tmp_path, templates):
    generator = random.Random(templates)
    client = new_client()
    replica = new_client()
    effects = []
    client.node.set_journal(effects.extend)
    choices = [template.split() for line in templates.strip().splitlines() for template in line.split(" | ")]
    ask = over_resp(client)
    history = []
    with server("redis-8", tmp_path) as redis:
        for number in range(COMMANDS):
            template = [
                word.strip("[]") for word in generator.choice(choices) if word[0] != "[" or generator.random() < 0.5
            ]
            history.append([generator.choice(ARGUMENTS.get(word, (word,))) for word in template])
            assert repr(ask(*history[-1])) == repr(redis(*history[-1])), history[-8:]
            if number % 50 == 0:
                assert contents(ask) == contents(redis), history[-50:]
    client.node.flush_effects()
    for _, words in effects:
        replica(*words)
    assert databases_of(replica.node) == databases_of(client.node)


@pytest.mark.parametrize("name", BINARIES)
def test_payloads_restore_in_both_directions(tmp_path, name):
    ask = over_resp(new_client())
    with server(name, tmp_path, "--sanitize-dump-payload", "yes") as other:
        fill(other, field_expiration=name != "redis-7")
        other("SELECT", 3)
        other("FLUSHDB")
        expected = contents(other)
        for source, target in ((other, ask), (ask, other)):
            for (_, key), (_, deadline_ms, _) in expected.items():
                if name == "valkey" and target is other and key.endswith(b"expiring"):
                    continue  # Valkey does not read Redis's encoding of field deadlines.
                if name == "redis-7" and target is other and key == b"boundary-stream":
                    continue  # Redis 7 and 8 disagree about its encoding, and the cache writes that of Redis 8.
                reply = target("RESTORE", key, max(deadline_ms, 0), source("DUMP", key), "ABSTTL", "REPLACE")
                assert reply == b"OK", key
            assert contents(target) == expected
        assert other("XREVRANGE", "stream", "+", "-") == ask("XREVRANGE", "stream", "+", "-")
