"""CONFIG SET and CONFIG GET."""

import re
from pathlib import Path

import pytest

from services import cache
from services.cache.config import CacheSection
from services.cache.dispatch.session import Session
from services.cache.keyspace.database import Effect
from services.cache.protocol.reply import CommandError
from services.cache.settings import SETTINGS, parse_parameters
from tests.unit.services.cache.client import Client


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("hz", "x", "argument couldn't be parsed into an integer"),
        ("maxmemory-clients", "200%", "percentage argument must be less or equal to 100"),
        ("port", 1, "Unable to listen on this port"),
        ("daemonize", "yes", "can't set immutable config"),
    ],
)
def test_config_set_is_atomic(client: Client, name: str, value: object, reason: str) -> None:
    client("CONFIG", "SET", "maxmemory", "10mb", "timeout", 5)
    refusal = rf"^ERR CONFIG SET failed \(possibly related to argument '{name}'\) - {reason}"
    with pytest.raises(CommandError, match=refusal):
        client("CONFIG", "SET", "maxmemory", "1gb", name, str(value))
    assert client("CONFIG", "GET", "maxmemory") == {b"maxmemory": b"10485760"}


def test_node_local_settings_are_not_replicated(client: Client) -> None:
    effects: list[Effect] = []
    client.node.set_journal(effects.extend)
    assert client("CONFIG", "SET", "port", 6379, "maxmemory-clients", "5%", "SLOWLOG-max-len", 7) == "OK"
    assert effects == [(0, (b"CONFIG", b"SET", b"maxmemory-clients", b"5%", b"slowlog-max-len", b"7"))]
    assert client("CONFIG", "GET", "maxmemory-c*", "*of") == {
        b"maxmemory-clients": b"5%",
        b"replicaof": b"",
        b"slaveof": b"",
    }
    with pytest.raises(CommandError, match=r"unknown subcommand 'FOO'\. Try CONFIG HELP"):
        client("CONFIG", "FOO")


def test_output_limits_change_by_class(client: Client) -> None:
    client("CONFIG", "SET", "client-output-buffer-limit", "Replica 1kb 2 3 normal 1mb 0 0")
    [value] = client("CONFIG", "GET", "client-output-buffer-limit").values()
    assert value == b"normal 1048576 0 0 slave 1024 2 3 pubsub 33554432 8388608 60"
    for text, reason in (
        ("normal 1", "Wrong number"),
        ("master 0 0 0", "Invalid client"),
        ("normal 0 0 -1", "Error in"),
    ):
        with pytest.raises(CommandError, match=reason):
            client("CONFIG", "SET", "client-output-buffer-limit", text)


def test_an_invalid_output_limit_stored_by_an_earlier_release_is_skipped(client: Client) -> None:
    node = client.node
    node.run(Session(node, 0), [b"CONFIG", b"SET", b"client-output-buffer-limit", b"anything", b"timeout", b"7"])
    assert node.settings.overrides == [b"timeout", b"7"]


def test_every_parameter_is_used_or_explained_in_the_readme() -> None:
    folder = Path(cache.__file__).parent
    section = (folder / "README.md").read_text().partition("### CONFIG parameters")[2].partition("\n#")[0]
    explained_inert, explained_fixed = (
        {name for cell in re.findall(r"^\| (`.*?) \|", table, re.MULTILINE) for name in re.findall(r"`(.+?)`", cell)}
        for table in section.split("accept only their current value")
    )
    inert = {name for name, each in SETTINGS.items() if each.is_inert}
    fixed = {name for name, each in SETTINGS.items() if each.refusal or len(each.choices) == 1 or each.low == each.high}
    assert (explained_inert, explained_fixed) == (inert, fixed)
    # These files report or initialize parameters whether or not they have an effect.
    reporting = {"settings.py", "info.py", "metrics.py", "main.py"}
    source = "".join(path.read_text() for path in folder.rglob("*.py") if path.name not in reporting)
    used = {name for name in SETTINGS if f'"{name}"' in source} | {"latency-tracking"}
    assert used - fixed == SETTINGS.keys() - inert - fixed


def test_latency_tracking_controls_the_percentiles_of_info(client: Client) -> None:
    client("KEYS", "*")
    assert b"latency_percentiles_usec_keys" in client("INFO", "latencystats")
    client("CONFIG", "SET", "latency-tracking", "no")
    assert b"latency_percentiles" not in client("INFO", "latencystats")


def test_initial_parameters_are_parsed_as_in_config_set():
    entries = ["maxmemory=1kb", "notify-keyspace-events=Ex", "client-output-buffer-limit=pubsub 0 0 0"]
    assert list(parse_parameters(entries).values()) == [
        1024,
        b"xE",
        b"normal 0 0 0 slave 268435456 67108864 60 pubsub 0 0 0",
    ]


@pytest.mark.parametrize("entry", ["unknown=1", "port=1", "requirepass=a", "maxmemory=much", "timeout"])
def test_an_invalid_initial_parameter_is_rejected(entry):
    with pytest.raises(ValueError, match="parameters: "):
        CacheSection(parameters=(entry,))


def test_config_set_does_not_change_the_reported_fsync_policy(client: Client) -> None:
    client.node.settings.set_initial("appendfsync", b"always")
    assert client("CONFIG", "SET", "appendfsync", "no") == "OK"
    assert client("CONFIG", "GET", "appendfsync") == {b"appendfsync": b"always"}
