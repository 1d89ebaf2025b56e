"""The framing and the relay of a session: any split of the byte streams gives the same bytes, log and metrics."""

import asyncio
import random
import tracemalloc
from collections.abc import Iterator
from typing import Any

import pytest

from cluster.pipeline import ClientRequest, Interceptor, Pipeline
from cluster.pipeline.faults.injector import FaultInjector
from cluster.pipeline.faults.messages import NewRule, NodeRule
from cluster.pipeline.metrics import RequestMetrics
from cluster.pipeline.request_pattern import RequestPattern
from cluster.sql.relay import SessionRelay
from net.relay import RelayEnd
from runtime.real import SystemClock, SystemRandomness
from services.postgres.proxy.dialect import PostgresDialect
from services.postgres.proxy.messages import HEAD_BYTES_MAX, Framer, encode_error
from services.postgres.proxy.messages import encode_message as message
from services.postgres.proxy.requests import PostgresProtocol
from services.postgres.proxy.session import SERVER_BLOCK_BYTES, Session

READY = message(b"Z", b"I")
SYNC = message(b"S")
EXECUTE = message(b"E", bytes(5))
DONE = message(b"C", b"DONE\0")
FAILURE = encode_error("ERROR", "22012", "division by zero")
BIND = message(b"B", b"\0s\0" + bytes(6))
LARGE = b" " * 3 * HEAD_BYTES_MAX
PREPARE = message(b"P", b"s\0UPDATE b SET n = 1" + bytes(3)) + SYNC, message(b"1") + READY
EXCHANGES = [
    (message(b"Q", b"SELECT * FROM a\0"), message(b"D", READY + LARGE + READY) + DONE + READY, ["SELECT a ok"]),
    (message(b"Q", b"TABLE a; DELETE FROM b" + LARGE + b"\0"), DONE * 2 + READY, ["SELECT a ok", "DELETE b ok"]),
    (message(b"Q", b"\0"), message(b"I") + READY, []),
    (message(b"B", b"\0s\0" + LARGE) + EXECUTE + SYNC, message(b"2") + DONE + READY, ["UPDATE b ok"]),
    (
        (BIND + EXECUTE) * 3 + SYNC,
        message(b"2") + DONE + encode_error("ERROR", "53100", "x" * len(LARGE)) + READY,
        ["UPDATE b ok", "UPDATE b failed", "UPDATE b rejected"],
    ),
    (BIND + EXECUTE + SYNC, message(b"2") + DONE + READY, ["UPDATE b ok"]),
    (BIND + EXECUTE + SYNC, message(b"2") + DONE + FAILURE + READY, ["UPDATE b rejected"]),
    (message(b"F", bytes(10)), message(b"A", b"news") + message(b"V", bytes(4)) + READY, []),
]


class Sink:
    """A transport that keeps its output."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.write = self.data.extend

    def __getattr__(self, name: str) -> Any:
        return lambda *_, **__: None


class Recorder(Interceptor):
    needs_every_request = True

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.requests: list[ClientRequest] = []

    def on_finish(self, request: ClientRequest) -> None:
        self.requests.append(request)
        self.lines.append(" ".join([request.operation.name, *map(str, request.resources), request.outcome]))


def pieces(data: bytes, generator: random.Random) -> Iterator[bytes]:
    while data:
        size = generator.choice([1, 2, 5, 17, 4096, HEAD_BYTES_MAX, len(data)])
        yield data[:size]
        data = data[size:]


class Connection:
    """A relay whose client and server are played by the test."""

    def __init__(self, seed: int) -> None:
        self.generator = random.Random(seed)
        self.pipeline = Pipeline(SystemClock())
        self.recorder = Recorder()
        self.pipeline.install(metrics := RequestMetrics(self.pipeline))
        self.metrics = metrics
        self.injector = FaultInjector(self.pipeline, "node", SystemRandomness(), None)
        self.client = RelayEnd()
        self.server = RelayEnd()
        for end in (self.client, self.server):
            end.connection_made(Sink())
        protocol = PostgresProtocol(self.pipeline)
        self.session = Session(protocol, "client", {})
        relay = SessionRelay(protocol, PostgresDialect(), self.session, self.client, self.server)
        self.task = asyncio.create_task(relay.run())

    async def exchange(self, request: bytes, response: bytes) -> tuple[bytes, bytes]:
        """Returns the bytes that the server and the client receive."""
        for end, data in ((self.client, request), (self.server, response)):
            for piece in pieces(data, self.generator):
                end.data_received(piece)
            for _ in range(3):  # The relay's tasks never wait for a timer here.
                await asyncio.sleep(0)
        received = bytes(self.server.transport.data), bytes(self.client.transport.data)
        self.server.transport.data.clear()
        self.client.transport.data.clear()
        return received

    async def close(self) -> None:
        self.client.connection_lost(None)
        await self.task


@pytest.mark.parametrize("seed", range(20))
async def test_any_split_gives_the_same_bytes_log_and_counts(seed: int) -> None:
    connection = Connection(seed)
    await connection.exchange(b"", READY)
    await connection.exchange(*PREPARE)
    logged = []
    count = 1
    for request, response, lines in connection.generator.choices(EXCHANGES, k=20):
        is_logging, has_rules = connection.generator.choice([(False, False), (True, False), (True, True)])
        (connection.pipeline.install if is_logging else connection.pipeline.remove)(connection.recorder)
        connection.injector.record_kinds(has_rules)
        assert await connection.exchange(request, response) == (request, response)
        logged += lines * is_logging
        count += len(lines)
    assert connection.recorder.lines == logged
    assert sum(sample.value for sample in next(connection.metrics.collect()).samples) == count
    await connection.close()


async def test_round_trips_are_counted_by_result_and_keep_the_session_current() -> None:
    connection = Connection(0)
    await connection.exchange(b"", READY)
    await connection.exchange(*PREPARE)
    in_transaction = message(b"Z", b"T")
    query = message(b"Q", b"SELECT 1\0")
    for request, response in (
        (query, message(b"D", FAILURE) + DONE + READY),
        (query, FAILURE + READY),
        (query + query[:7], DONE + READY),
        (query[7:], DONE + READY),
        (message(b"Q", b"SELECT 1; BEGIN\0"), DONE * 2 + in_transaction),
        (BIND + EXECUTE + SYNC, message(b"2") + DONE + in_transaction),
    ):
        connection.client.data_received(request)
        connection.server.data_received(response)
    samples = next(connection.metrics.collect()).samples
    counts = {(each.labels["operation"], each.labels["code"]): each.value for each in samples}
    assert counts == {
        ("CONNECT", ""): 1,
        ("SELECT", ""): 4,
        ("SELECT", "22012"): 1,
        ("BEGIN", ""): 1,
        ("UPDATE", ""): 1,
    }
    connection.pipeline.install(connection.recorder)
    await connection.exchange(EXECUTE + BIND + EXECUTE + message(b"Q", b"COMMIT\0"), DONE * 3 + READY)
    assert connection.recorder.lines == ["UPDATE b ok", "UPDATE b ok", "COMMIT b ok"]
    await connection.close()


async def test_counted_transactions_keep_the_session_current() -> None:
    connection = Connection(0)
    await connection.exchange(b"", READY)
    await connection.exchange(*PREPARE)
    in_transaction = message(b"Z", b"T")
    begin = (message(b"Q", b"BEGIN\0"), DONE + in_transaction)
    commit = message(b"Q", b"END;\0")
    update = BIND + EXECUTE + SYNC, message(b"2") + DONE + in_transaction
    failure = BIND + EXECUTE + SYNC, FAILURE + message(b"Z", b"E")
    for request, response in (
        *(begin, update, (commit, DONE + READY)),
        *(begin, failure, (commit, message(b"C", b"ROLLBACK\0") + READY)),
        *(begin, update),
    ):
        connection.client.data_received(request)
        connection.server.data_received(response)
    samples = next(connection.metrics.collect()).samples
    assert {(each.labels["operation"], each.labels["code"]): each.value for each in samples} == {
        ("CONNECT", ""): 1,
        ("BEGIN", ""): 3,
        ("UPDATE", ""): 2,
        ("UPDATE", "22012"): 1,
        ("COMMIT", ""): 1,
        ("COMMIT", "25P02"): 1,
    }
    connection.pipeline.install(connection.recorder)
    await connection.exchange(*update)
    await connection.exchange(commit, DONE + READY)
    assert connection.recorder.lines == ["UPDATE b ok", "COMMIT b ok"]
    await connection.close()


@pytest.mark.parametrize("last", [b"BEGIN", b"COMMIT"])
async def test_counted_round_trips_follow_the_transaction_and_the_portal(last: bytes) -> None:
    connection = Connection(0)
    connection.pipeline.install(connection.recorder)
    await connection.exchange(b"", READY)
    await connection.exchange(*PREPARE)
    session = connection.session
    execute = EXECUTE + SYNC
    requests = [message(b"Q", b"BEGIN\0"), BIND + execute, message(b"Q", b"END\0"), message(b"Q", last + b"\0"), SYNC]
    reads = [read for each in requests for read in ((True, each, 0.0), (False, DONE + READY, 0.0))]
    assert session.count_round_trips(reads, 0) == 8
    connection.client.data_received(execute)
    request = session.pending[0]
    assert (request.operation.name, request.status_before) == ("UPDATE", "T" if last == b"BEGIN" else "I")
    assert session.count_round_trips(reads, 0) == 0, "the next response belongs to the pending request"
    await connection.close()


async def test_the_error_of_an_idle_session_belongs_to_no_statement() -> None:
    connection = Connection(0)
    await connection.exchange(b"", READY)
    connection.pipeline.install(connection.recorder)
    await connection.exchange(*PREPARE)
    await connection.exchange(b"", encode_error("FATAL", "57P01", "terminating connection"))
    assert connection.recorder.lines == []
    await connection.close()


async def test_a_response_that_fills_the_servers_buffer_is_not_counted() -> None:
    connection = Connection(0)
    query = (True, message(b"Q", b"SELECT 1\0"), 0.0)
    await connection.exchange(b"", READY)
    connection.pipeline.install(connection.recorder)
    await connection.exchange(*PREPARE)
    responses = [message(b"D", bytes(size) + DONE + READY) for size in (0, SERVER_BLOCK_BYTES)]
    assert [connection.session.count_round_trips([query, (False, each, 0.0), query], 0) for each in responses] == [2, 0]
    await connection.close()


@pytest.mark.parametrize("is_pipelined", [False, True])
async def test_a_row_that_imitates_the_end_of_a_response_is_not_counted(is_pipelined: bool) -> None:
    connection = Connection(0)
    query = message(b"Q", b"SELECT 1\0")
    await connection.exchange(b"", READY)
    row = message(b"D", bytes(SERVER_BLOCK_BYTES * is_pipelined) + DONE + READY)
    connection.client.data_received(query)
    connection.server.data_received(row)
    if is_pipelined:
        connection.client.data_received(query)
    connection.server.data_received(FAILURE + READY)
    samples = next(connection.metrics.collect()).samples
    assert [each.labels["code"] for each in samples if each.labels["operation"] == "SELECT"] == ["22012"]
    await connection.close()


@pytest.mark.parametrize("seed", range(10))
async def test_any_split_gives_the_same_replacement(seed: int) -> None:
    connection = Connection(seed)
    await connection.exchange(b"", READY)
    connection.injector.add("rule", NodeRule(NewRule("postgres:DELETE error"), ""))
    name = b"injected by an Orrery fault rule"
    request = EXCHANGES[1][0] + EXCHANGES[0][0]
    response = DONE + encode_error("ERROR", "34000", name.decode()) + READY
    assert await connection.exchange(request, response + EXCHANGES[0][1]) == (
        message(b"Q", b'TABLE a; CLOSE "%s"\0' % name) + EXCHANGES[0][0],
        DONE + encode_error("ERROR", "40P01", "deadlock detected") + READY + EXCHANGES[0][1],
    )
    await connection.close()


@pytest.mark.parametrize("setting", [b"standard_conforming_strings\0off\0", b"client_encoding\0SJIS\0"])
async def test_backslashes_end_the_scan_if_their_meaning_depends_on_a_setting(setting: bytes) -> None:
    connection = Connection(0)
    await connection.exchange(b"", message(b"S", setting) + READY)
    connection.pipeline.install(connection.recorder)
    await connection.exchange(message(b"Q", b"SELECT '\\' FROM secret'\0"), DONE + READY)
    assert connection.recorder.lines == ["SELECT ok"]
    await connection.close()


@pytest.mark.parametrize("is_extended", [False, True])
async def test_backslashes_end_the_scan_of_a_pipelined_query(is_extended: bool) -> None:
    connection = Connection(0)
    query = b"SELECT '\\' FROM secret'\0"
    await connection.exchange(b"", READY)
    connection.pipeline.install(connection.recorder)
    extended = message(b"P", b"\0" + query + bytes(2)) + message(b"B", bytes(8)) + message(b"E", bytes(5))
    request = message(b"Q", b"SET standard_conforming_strings = off\0")
    request += extended + message(b"S") if is_extended else message(b"Q", query)
    await connection.exchange(
        request, DONE + message(b"S", b"standard_conforming_strings\0off\0") + READY + DONE + READY
    )
    assert connection.recorder.lines == ["SET ok", "SELECT ok"]
    await connection.close()


@pytest.mark.parametrize("seed", range(10))
async def test_malformed_messages_are_forwarded(seed: int) -> None:
    connection = Connection(seed)
    connection.injector.record_kinds(bool(seed % 2))
    generator = connection.generator
    await connection.exchange(b"", READY)
    for _ in range(200):
        request, response = (
            message(bytes([generator.choice(kinds)]), bytes(generator.choices(b"\0CS;\xff", k=generator.randrange(9))))
            for kinds in (b"QPBECSFcfd", b"CIsEZGSD")
        )
        assert await connection.exchange(request, response) == (request, response)
    await connection.close()


def test_framer_holds_only_the_head_of_a_message() -> None:
    framer = Framer(b"Q")
    assert framer.split(b"Q\x40\0\0\0") == (b"", [])
    assert framer.split(LARGE) == (b"Q\x40\0\0\0" + LARGE, [(ord("Q"), 0, (1 << 30) + 1)])
    assert framer.split(SYNC) == (SYNC, [])


def test_framer_passes_everything_after_an_invalid_length() -> None:
    data = b"Q\0\0\0\0" + SYNC + b"Q"
    assert Framer(b"QS").split(data) == (data, [])


async def test_requests_before_the_login_get_no_log_entry_and_no_fault() -> None:
    connection = Connection(0)
    connection.pipeline.install(connection.recorder)
    connection.injector.add("rule", NodeRule(NewRule("postgres:DELETE error"), ""))
    request = message(b"Q", b"DELETE FROM b\0")
    response = encode_error("FATAL", "08P01", "expected SASL response")
    assert await connection.exchange(request, response) == (request, response)
    connection.session.close()
    assert connection.recorder.lines == ["CONNECT failed"]
    await connection.close()


async def test_skipped_requests_are_not_kept_until_sync() -> None:
    connection = Connection(0)
    await connection.exchange(b"", READY)
    await connection.exchange(*PREPARE)
    connection.pipeline.install(connection.recorder)
    await connection.exchange((BIND + EXECUTE) * 2, FAILURE)
    await connection.exchange((BIND + EXECUTE) * 100, b"")
    assert (len(connection.session.pending), len(connection.recorder.lines)) == (0, 102)
    await connection.close()


@pytest.mark.parametrize("is_logging", [False, True])
async def test_prepared_statements_and_portals_use_limited_memory(is_logging: bool) -> None:
    connection = Connection(0)
    connection.injector.record_kinds(is_logging)
    await connection.exchange(b"", READY)
    tracemalloc.start()
    for number in range(300):
        name = b"%d" % number * (10_000 if number % 2 else 1) + b"\0"
        parse = message(b"P", name + b"TABLE a" + b" " * 60_000 + bytes(3))
        await connection.exchange(parse + message(b"B", name * 2 + bytes(6)) + SYNC, READY)
    used = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    assert used < 10 << 20
    await connection.close()


async def run_queries(connection: Connection, *queries: str) -> list[Any]:
    """Returns the last request of each simple query."""
    connection.pipeline.install(connection.recorder)
    connection.injector.record_kinds(True)
    await connection.exchange(b"", READY)
    requests = []
    for query in queries:
        await connection.exchange(message(b"Q", query.encode() + b"\0"), DONE * (query.count(";") + 1) + READY)
        requests.append(connection.recorder.requests[-1])
    return requests


async def test_a_statement_has_one_identity_in_each_protocol() -> None:
    connection = Connection(0)
    requests = await run_queries(connection, "UPDATE b SET n = 7", "PREPARE p AS UPDATE b SET n = $1; EXECUTE p(2)")
    await connection.exchange(*PREPARE)
    await connection.exchange(BIND + EXECUTE + SYNC, message(b"2") + DONE + READY)
    (identity,) = {request.identity for request in (*requests, connection.recorder.requests[-1])}
    assert identity
    await connection.close()


async def test_a_commit_has_the_identity_of_its_writes() -> None:
    connection = Connection(0)
    bodies = "UPDATE b SET n = 1", "UPDATE b SET m = 1", "TABLE b; UPDATE b SET n = 2"
    first, other, retry = await run_queries(connection, *(f"BEGIN; {body}; COMMIT" for body in bodies))
    assert first.identity == retry.identity
    assert first.identity != other.identity
    await connection.close()


@pytest.mark.parametrize(
    ("resource", "expected"),
    [
        ("orders", [True, True, True, True]),
        ("public.orders", [True, True, False, True]),
        ("public.*", [True, True, False, True]),
        ("Audit.orders", [True, False, True, False]),
        ("public.carts", [False, False, False, False]),
        ("p*", [False, False, False, False]),
    ],
)
async def test_a_rule_may_name_a_schema(resource: str, expected: list[bool]) -> None:
    connection = Connection(0)
    queries = [f"DELETE FROM {table}" for table in ("orders", "PUBLIC.orders", '"Audit".orders')]
    requests = await run_queries(connection, *queries, "BEGIN; DELETE FROM public.orders; COMMIT")
    support = connection.pipeline.protocol("postgres").fault_support
    assert [
        support.selects(request, RequestPattern.parse(f"postgres:*:{resource}")) for request in requests
    ] == expected
    assert not support.selects(requests[1], RequestPattern.parse(f"postgres:INSERT:{resource}"))
    await connection.close()


@pytest.mark.parametrize("query", [b"MERGE INTO a USING b ON true", b"merge into a using b on true", b"insert into a"])
async def test_frequent_statements_are_counted_without_a_scan(query: bytes) -> None:
    connection = Connection(0)
    await connection.exchange(b"", READY)
    next(connection.metrics.collect())  # Replays the login to the session.
    request = (True, message(b"Q", query + b"\0"), 0.0)
    assert connection.session.count_round_trips([request, (False, DONE + READY, 0.1), request], 0) == 2
    await connection.close()
