"""Tests the broker CLI commands against three simulated brokers."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from lab.sim.cluster import SimCluster
from plugin.errors import OperatorError
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.broker.operations import console, groups, topics
from services.broker.operations.client import (
    BrokerClient,
    fetch_offsets_for_timestamp,
    resolve_offsets,
)
from services.broker.wire.client import BrokerResponseError, ClusterUnreachableError
from services.broker.wire.messages.cluster import MetadataRequest
from services.broker.wire.messages.records import EARLIEST, LATEST

START_S = 3.0
ClientScenario = Callable[[BrokerClient], Awaitable[None]]


def run_with_cluster(use: ClientScenario) -> None:
    """Runs `use` with a client of a simulated cluster."""

    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"broker": 3}, ["client"])
        cluster.boot_all()

        async def main(runtime: Runtime) -> None:
            client = BrokerClient(runtime.net, runtime.clock, [cluster.address(name) for name in cluster.nodes])
            await use(client)
            client.close()

        await asyncio.sleep(START_S)
        async with asyncio.timeout(100):
            await cluster.clients[0].boot(main)

    run(1, scenario, options=SwarmOptions())


@pytest.fixture
def lines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], None]]:
    """Yields a function that sets the standard input."""
    opened = []

    def give(text: str) -> None:
        (tmp_path / "lines").write_text(text)
        opened.append((tmp_path / "lines").open())
        monkeypatch.setattr("sys.stdin", opened[-1])

    yield give
    for file in opened:
        file.close()


def test_create_alter_describe_and_delete_topics(capsys: pytest.CaptureFixture[str]) -> None:
    def read_output() -> dict[str, object]:
        answer = json.loads(capsys.readouterr().out)
        assert isinstance(answer, dict)
        return answer

    async def use(client: BrokerClient) -> None:
        await topics.create(client, as_json=True, name="t", partitions=2, configs=["retention.ms=5"])
        assert read_output()["partitions"] == 2
        await topics.alter(client, as_json=True, name="t", partitions=4, configs=["flush.ms=1"], unset=["retention.ms"])
        shown = read_output()
        assert shown["configs"] == {"flush.ms": "1"}
        assert isinstance(shown["partitions"], list)
        assert [(each["partition"], each["end_offset"]) for each in shown["partitions"]] == [(n, 0) for n in range(4)]
        await topics.describe(client, as_json=False, name="t")
        assert "PARTITION  LEADER" in capsys.readouterr().out
        await topics.show_all(client, as_json=False)
        assert capsys.readouterr().out.splitlines()[1].split() == ["t", "4", "0"]
        with pytest.raises(BrokerResponseError, match="ALREADY_EXISTS"):
            await topics.create(client, as_json=True, name="t", partitions=2, configs=[])
        with pytest.raises(BrokerResponseError, match=r"UNKNOWN_TOPIC_OR_PARTITION: x"):
            await topics.delete(client, as_json=True, names=["t", "x"])
        assert read_output() == {"deleted": ["t"]}
        with pytest.raises(OperatorError, match="nothing to change"):
            await topics.alter(client, as_json=True, name="t", partitions=None, configs=[], unset=[])
        with pytest.raises(OperatorError, match="KEY=VALUE"):
            await topics.create(client, as_json=True, name="t", partitions=1, configs=["flush.ms"])
        for count in (1, 2):
            await topics.create(client, as_json=False, name=f"t-{count}", partitions=count, configs=[])
        assert capsys.readouterr().out == "Created topic t-1 with 1 partition.\nCreated topic t-2 with 2 partitions.\n"

    run_with_cluster(use)


def test_new_topic_is_visible_on_every_broker() -> None:
    async def use(client: BrokerClient) -> None:
        await topics.create(client, as_json=True, name="first", partitions=1, configs=[])
        await client.topic_metadata()
        for number in range(5):
            name = f"t-{number}"
            await topics.create(client, as_json=True, name=name, partitions=1, configs=[])
            asked = MetadataRequest([MetadataRequest.Topic(name=name)], allow_auto_topic_creation=False)
            answers = await asyncio.gather(*[client.call(asked, broker) for broker in client.brokers])
            assert [answer.topics[0].error_code for answer in answers] == [0, 0, 0]

    run_with_cluster(use)


@pytest.mark.slow
def test_console_produce_and_consume(
    capsysbinary: pytest.CaptureFixture[bytes], lines: Callable[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(console, "CHUNK_BYTES", 100)

    async def read(client: BrokerClient, start: str = "earliest", count: int | None = None) -> list[dict[str, Any]]:
        capsysbinary.readouterr()
        await console.consume(client, as_json=True, topic="t", start=start, count=count, follow=False)
        return [json.loads(line) for line in capsysbinary.readouterr().out.splitlines()]

    async def use(client: BrokerClient) -> None:
        await topics.create(client, as_json=True, name="t", partitions=3, configs=[])
        lines("".join(f"{number}\n" for number in range(500)) + "the last has no end")
        await console.produce(client, as_json=False, topic="t", key=None)
        assert b"wrote 501 records" in capsysbinary.readouterr().err
        found = await read(client)
        assert {record["value"] for record in found} == {*map(str, range(500)), "the last has no end"}
        assert {record["partition"] for record in found} == {0, 1, 2}
        assert len(found) == 501
        assert len(await read(client, count=7)) == 7
        await console.consume(client, as_json=False, topic="t", start="earliest", count=1, follow=False)
        assert b"read 1 record," in capsysbinary.readouterr().err
        assert await read(client, start="latest") == []

        ends = await fetch_offsets_for_timestamp(client, "t", LATEST)
        lines("a=1\nb=2\na=3\nno key\n")
        await console.produce(client, as_json=True, topic="t", key="=")
        keyed = [record for record in await read(client) if record["offset"] >= ends[record["partition"]]]
        assert {(record["key"], record["value"]) for record in keyed} == {
            ("a", "1"),
            ("b", "2"),
            ("a", "3"),
            (None, "no key"),
        }
        assert len({record["partition"] for record in keyed if record["key"] == "a"}) == 1
        await console.consume(client, as_json=False, topic="t", start="earliest", count=1, follow=True)
        assert capsysbinary.readouterr().out.endswith(b"\n")

    run_with_cluster(use)


def test_groups_are_reset_shown_and_deleted(capsys: pytest.CaptureFixture[str], lines: Callable[[str], None]) -> None:
    async def use(client: BrokerClient) -> None:
        await topics.create(client, as_json=True, name="t", partitions=1, configs=[])
        lines("one\ntwo\nthree\n")
        await console.produce(client, as_json=True, topic="t", key=None)
        capsys.readouterr()
        await groups.reset(client, as_json=True, name="g", topic="t", to="1")
        shown = json.loads(capsys.readouterr().out)
        assert shown["partitions"] == [
            {"topic": "t", "partition": 0, "committed": 1, "end": 3, "lag": 2, "client": None}
        ]
        await groups.reset(client, as_json=False, name="g", topic="t", to="latest")
        assert capsys.readouterr().out.splitlines()[2].split() == ["t", "0", "3", "3", "0", "-"]
        await groups.show_all(client, as_json=True)
        assert [group["name"] for group in json.loads(capsys.readouterr().out)] == ["g"]
        await groups.delete(client, as_json=True, names=["g"])
        with pytest.raises(BrokerResponseError, match="GROUP_ID_NOT_FOUND"):
            await groups.delete(client, as_json=True, names=["g"])
        # A group name must not inject escape sequences into the operator's terminal.
        capsys.readouterr()
        await groups.reset(client, as_json=False, name="\x1b[2J", topic="t", to="latest")
        await groups.show_all(client, as_json=False)
        await groups.delete(client, as_json=False, names=["\x1b[2J"])
        out = capsys.readouterr().out
        assert (out.count("\\x1b[2J"), out.count("\x1b[2J")) == (3, 0)
        assert (
            await resolve_offsets(client, "t", "earliest")
            == await fetch_offsets_for_timestamp(client, "t", EARLIEST)
            == {0: 0}
        )
        with pytest.raises(OperatorError, match="must be earliest, latest or an offset"):
            await resolve_offsets(client, "t", "-1")

    run_with_cluster(use)


def test_a_reset_skips_no_records_by_mistake_and_the_lag_covers_all_partitions(capsys, lines) -> None:
    async def use(client: BrokerClient) -> None:
        await topics.create(client, as_json=True, name="t", partitions=2, configs=[])
        lines("one\ntwo\nthree\n")
        await console.produce(client, as_json=True, topic="t", key="a")
        ends = await fetch_offsets_for_timestamp(client, "t", LATEST)
        await groups.commit_offsets(client, "g", "t", {min(ends, key=ends.get): 0})
        with pytest.raises(OperatorError, match="beyond the end"):
            await groups.reset(client, as_json=True, name="g", topic="t", to="1799000000000")
        capsys.readouterr()
        await groups.describe(client, as_json=True, name="g")
        rows = json.loads(capsys.readouterr().out)["partitions"]
        assert {(row["committed"], row["lag"]) for row in rows} == {(0, 0), (None, 3)}

    run_with_cluster(use)


def test_unreachable_cluster_fails_fast() -> None:
    async def use(client: BrokerClient) -> None:
        stranger = BrokerClient(client.net, client.clock, ["client:9"])
        start_s = client.clock.monotonic_s()
        with pytest.raises(ClusterUnreachableError, match="client:9"):
            await topics.show_all(stranger, as_json=False)
        assert client.clock.monotonic_s() - start_s < 1

    run_with_cluster(use)
