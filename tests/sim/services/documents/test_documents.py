"""The documents service in the simulator: splits, crashes, unknown outcomes, full disks and backups."""

import asyncio
from contextlib import suppress

import pytest

from cluster.replica import ProposalTimeout, range_shards
from cluster.replica.range_shards import RangeShards
from runtime import pacing
from services.documents.execution import leader, transactions
from services.documents.execution.store import Store
from services.documents.model.items import encode_item
from services.documents.model.tables import storage_key
from services.documents.model.writes import Write
from services.documents.operations import backup
from services.documents.state import writes
from services.documents.state.catalog import AddTable
from services.documents.state.maintenance import ForgetDroppedTables
from services.documents.state.records import CatalogSummary
from tests.sim.services.documents.cluster import ATTRIBUTES, BY_GROUP, ErrorResponse, key, number, simulate
from tests.sim.services.test_backup import back_up_wipe_and_restore

STREAM = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
ACCOUNTS = range(6)


def add(name, amount):
    return {"Key": key(name), "UpdateExpression": "ADD g :n", "ExpressionAttributeValues": {":n": number(amount)}}


def transfer(source, target, amount=1):
    return [{"Update": {"TableName": "things", **add(*each)}} for each in ((source, -amount), (target, amount))]


def balances(items):
    return {name: int(item["g"]["N"]) for name, item in items.items()}


async def error_code(call):
    with pytest.raises(ErrorResponse) as caught:
        await call
    return caught.value.code


async def create_accounts(cluster, **options):
    """Creates accounts with a balance of 0 in at least two shards."""
    await cluster.create(indexed=True, **options)
    for name in ACCOUNTS:
        await cluster.things("UpdateItem", **add(name, 0))
    await cluster.split(max(cluster.routing_key(0), cluster.routing_key(1)))


async def transfer_until(cluster, stop, committed, pause_s=0.05):
    while not stop.is_set():
        pair = cluster.world.random.sample(ACCOUNTS, 2)
        try:
            await cluster.call("TransactWriteItems", TransactItems=transfer(*pair))
            committed.append(pair)
        except ErrorResponse as error:
            if error.code != "TransactionCanceledException":
                raise
        await asyncio.sleep(pause_s)


def test_transactions_indexes_and_streams_survive_splits():
    async def scenario(cluster):
        await create_accounts(cluster, StreamSpecification=STREAM)
        stop = asyncio.Event()
        committed = []
        totals = []

        async def audit():
            gets = [{"Get": {"TableName": "things", "Key": key(name)}} for name in ACCOUNTS]
            while not stop.is_set():
                with suppress(ErrorResponse):
                    found = (await cluster.call("TransactGetItems", TransactItems=gets))["Responses"]
                    totals.append(sum(int(each["Item"]["g"]["N"]) for each in found))
                await asyncio.sleep(0.05)

        clients = asyncio.gather(audit(), *(transfer_until(cluster, stop, committed) for _ in range(2)))
        index_id = cluster.stores()[0].catalog.tables["things"].indexes[0].id
        for at in (cluster.routing_key(2), index_id + b"\x80" * 8, cluster.routing_key(3)):
            await asyncio.sleep(0.2)
            await cluster.split(at)
        stop.set()
        await clients
        await cluster.settle()

        items = await cluster.scan()
        assert len(committed) > 10
        assert set(totals) == {0}
        assert balances(items) == {str(n): sum((b == n) - (a == n) for a, b in committed) for n in ACCOUNTS}
        assert await cluster.scan(IndexName="by-group") == items
        records = await cluster.read_stream()
        replayed = {}
        assert len(records) == len(ACCOUNTS) + 2 * len(committed)
        for change in (record["dynamodb"] for record in records):
            assert replayed.get(change["Keys"]["k"]["S"]) == change.get("OldImage")
            replayed[change["Keys"]["k"]["S"]] = change["NewImage"]
        table = (await cluster.things("DescribeTable"))["Table"]
        assert table["ItemCount"] == table["GlobalSecondaryIndexes"][0]["ItemCount"] == len(ACCOUNTS)

    simulate(scenario)


def test_recovery_from_a_dead_coordinator_and_idempotency_tokens():
    async def scenario(cluster):
        await create_accounts(cluster)
        for step, moved in ((transactions.PREPARED, 0), (transactions.DECIDED, 2)):
            request = {"TransactItems": transfer(0, 1), "ClientRequestToken": step[-20:]}
            cluster.world.sites.arm(cluster.members[0], step, cluster.members[0].kill)
            with pytest.raises(OSError):
                await cluster.call("TransactWriteItems", via=0, **request)
            cluster.world.sites.disarm(step)
            found = await cluster.things("GetItem", Key=key(1), ConsistentRead=True)
            assert found["Item"]["g"] == number(moved)
            cluster.heal()
            await cluster.settle()
            assert balances(await cluster.scan())["0"] == -moved
            await cluster.split(cluster.routing_key(2 + moved))
            for _ in range(2):
                await cluster.call("TransactWriteItems", **request)
            assert balances(await cluster.scan())["1"] == max(1, moved)
        reused = cluster.call("TransactWriteItems", **request | {"TransactItems": transfer(2, 3)})
        assert await error_code(reused) == "IdempotentParameterMismatchException"

    simulate(scenario)


@pytest.mark.parametrize("has_receipts", [True, False])
def test_a_write_with_an_unknown_outcome_is_applied_once(monkeypatch, has_receipts):
    propose = RangeShards.propose
    lost = []

    async def lose_first_result(shards, keys, command, **options):
        result = await propose(shards, keys, command, **options)
        if isinstance(command, writes.WriteBatch) and not lost:
            lost.append(command)
            raise ProposalTimeout("the result was lost")
        return result

    async def scenario(cluster):
        await cluster.create()
        response = await cluster.things("UpdateItem", ReturnValues="ALL_NEW", **add("a", 1))
        assert response["Attributes"]["g"] == number(1 if has_receipts else 2)
        assert balances(await cluster.scan()) == {"a": 1 if has_receipts else 2}

    monkeypatch.setattr(RangeShards, "propose", lose_first_result)
    if not has_receipts:
        monkeypatch.setattr(writes, "find_receipt", lambda *_: None)
    simulate(scenario)


def test_backfill_automatic_split_and_deletion():
    async def scenario(cluster):
        await cluster.create()
        for batch in range(10):
            items = [{**key(25 * batch + n), "g": number(n), "text": {"S": "x" * 300}} for n in range(25)]
            await cluster.call("BatchWriteItem", RequestItems={"things": [{"PutRequest": {"Item": i}} for i in items]})
        updates = [{"Create": BY_GROUP}]
        await cluster.things("UpdateTable", AttributeDefinitions=ATTRIBUTES, GlobalSecondaryIndexUpdates=updates)
        for name in range(20):
            await cluster.things("UpdateItem", **add(name, 100))
            await cluster.things("DeleteItem", Key=key(100 + name))
            await asyncio.sleep(0.02)
        await cluster.until(lambda: all(len(store.shards.shards) > 3 for store in cluster.stores()))
        await cluster.settle()
        table = (await cluster.things("DescribeTable"))["Table"]
        assert (table["ItemCount"], table["GlobalSecondaryIndexes"][0]["IndexStatus"]) == (230, "ACTIVE")
        assert await cluster.scan(IndexName="by-group") == await cluster.scan()

        await cluster.things("UpdateTable", GlobalSecondaryIndexUpdates=[{"Delete": {"IndexName": "by-group"}}])
        await cluster.settle()
        text = {"UpdateExpression": "SET g = :s", "ExpressionAttributeValues": {":s": {"S": "no longer a key"}}}
        await cluster.things("UpdateItem", Key=key(0), **text)
        await cluster.things("DeleteTable")
        assert (
            await error_code(cluster.things("GetItem", Key=key(0), ConsistentRead=True)) == "ResourceNotFoundException"
        )
        await cluster.create()
        assert await cluster.scan() == {}
        await cluster.settle()
        assert not any(next(state.scan_prefix(b"i"), None) for state in cluster.states())

    simulate(scenario, {"documents.split_size_bytes": 60_000, "documents.shards_max": 5})


def test_a_shard_that_is_hot_with_batched_writes_splits():
    async def scenario(cluster):
        await cluster.create()
        puts = [{"PutRequest": {"Item": key(name)}} for name in range(25)]
        for _ in range(40):  # About 60 writes, but fewer than 3 log entries, per second.
            await cluster.call("BatchWriteItem", RequestItems={"things": puts})
            await asyncio.sleep(0.4)
        assert all(len(store.shards.shards) > 3 for store in cluster.stores())

    simulate(scenario, {"documents.split_requests_per_s": 30})


def test_expiry_of_items_stream_records_and_decisions(monkeypatch):
    async def scenario(cluster):
        await cluster.create(StreamSpecification=STREAM)
        await cluster.things("UpdateTimeToLive", TimeToLiveSpecification={"AttributeName": "t", "Enabled": True})
        now_s = int(cluster.runtime.clock.wall_s())
        times = {"expired": now_s - 1, "future": now_s + 9999, "ancient": 1}
        puts = [{"Put": {"TableName": "things", "Item": {**key(name), "t": number(t)}}} for name, t in times.items()]
        await cluster.call("TransactWriteItems", TransactItems=puts)
        await cluster.until(lambda: any(store.metrics.expired_items._value.get() for store in cluster.stores()))
        assert set(await cluster.scan()) == {"future", "ancient"}
        last = (await cluster.read_stream())[-1]
        assert (last["eventName"], last["userIdentity"]["Type"]) == ("REMOVE", "Service")
        await cluster.until(
            lambda: not any(next(state.scan_prefix(kind), None) for state in cluster.states() for kind in (b"c", b"t"))
        )
        assert await cluster.read_stream() == []

    monkeypatch.setattr(leader, "CLEANUP_INTERVAL_S", 2)
    monkeypatch.setattr(leader, "DECISION_RETENTION_S", 3)
    simulate(scenario, {"documents.ttl_interval_s": 1, "documents.stream_retention_s": 6})


def test_writes_that_do_not_fit_in_a_log_entry_are_rejected(monkeypatch):
    async def scenario(cluster):
        await cluster.create()
        monkeypatch.setattr(range_shards, "COMMAND_BYTES_MAX", 2000)
        large = {**key("a"), "v": {"S": "x" * 2000}}
        assert await error_code(cluster.things("PutItem", Item=large)) == "ServiceUnavailable"
        await cluster.things("PutItem", Item=key("b"))
        assert list(await cluster.scan()) == ["b"]

    simulate(scenario)


def test_a_batch_defers_writes_beyond_its_limit_and_applies_each_once(monkeypatch):
    apply = writes.WriteBatch.apply
    results = []

    def record_results(command, state):
        results.append(apply(command, state))
        return results[-1]

    async def scenario(cluster):
        await cluster.create()
        calls = [cluster.things("UpdateItem", via=0, ReturnValues="ALL_NEW", **add("a", 1)) for _ in range(20)]
        assert sorted(int(each["Attributes"]["g"]["N"]) for each in await asyncio.gather(*calls)) == [*range(1, 21)]
        assert balances(await cluster.scan()) == {"a": 20}
        assert max(map(len, results)) > 2
        assert all(sum(not outcome.is_deferred for outcome in each.values()) <= 2 for each in results)

    monkeypatch.setattr(writes, "IMAGE_BYTES_MAX", 90)
    monkeypatch.setattr(writes.WriteBatch, "apply", record_results)
    simulate(scenario)


def test_dropped_tables_are_forgotten_and_still_reject_late_writes(monkeypatch):
    monkeypatch.setattr(leader, "CLEANUP_INTERVAL_S", 1.0)

    async def scenario(cluster):
        await create_accounts(cluster)
        await cluster.settle()
        store = cluster.stores()[0]
        dropped = store.catalog.tables["things"]
        old_summary = store.catalog.summary()
        late_key = storage_key(dropped, key(0))
        await cluster.things("DeleteTable")
        await cluster.create()
        await cluster.until(
            lambda: not any(state.tables or dict(state.scan_prefix(b"n")) for state in cluster.states())
        )

        async def propose_late_commands():
            write = writes.NumberedWrite(0, Write("put", late_key, encode_item(key(0))))
            for serial in (old_summary.serial, store.catalog.serial):
                await store.shards.propose(late_key[:16], ForgetDroppedTables(CatalogSummary(serial, old_summary.ids)))
                batch = writes.WriteBatch(b"late", serial, 0, [write], [dropped])
                assert (await store.shards.propose(late_key[:16], batch))[0].is_table_dropped

        await cluster.things("PutItem", Item=key("a"))
        assert await cluster.scan() == {"a": key("a")}
        await cluster.members[0].spawn(propose_late_commands(), name="late commands")

    simulate(scenario)


def test_the_space_of_a_deleted_table_is_reclaimed_without_further_writes():
    async def scenario(cluster):
        def stored_bytes():
            return [sum(shard.engine.size_bytes for shard in store.shards.shards) for store in cluster.stores()]

        await cluster.create()
        for name in range(8):
            await cluster.things("PutItem", Item={**key(name), "v": {"S": cluster.world.random.randbytes(10**5).hex()}})
        for host in cluster.members:
            for shard in cluster.services[host.name].store.shards.shards:
                await host.spawn(shard.engine.flush(), name="flush")
        assert max(stored_bytes()) > 1 << 20
        await cluster.things("DeleteTable")
        await cluster.until(lambda: max(stored_bytes()) < 1 << 16)

    simulate(scenario)


@pytest.mark.parametrize("has_stream", [False, True])
def test_a_moved_half_of_a_split_leaves_no_copy_of_its_items(monkeypatch, has_stream):
    monkeypatch.setattr("services.documents.execution.space.SPLIT_GARBAGE_BYTES_MIN", 1 << 16)

    async def scenario(cluster):
        def shards():
            return [shard for store in cluster.stores() for shard in store.shards.shards]

        stream = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
        await cluster.create(StreamSpecification=stream if has_stream else None)
        for name in range(100):
            await cluster.things("PutItem", Item={**key(name), "v": {"S": cluster.world.random.randbytes(10**4).hex()}})
        await cluster.until(lambda: all(len(store.shards.shards) > 1 for store in cluster.stores()))
        await asyncio.sleep(120)
        assert sum(shard.engine.size_bytes for shard in shards()) < 1.3 * 3 * 100 * 20_000 * (1 + has_stream)
        assert len(await cluster.scan()) == 100

    simulate(scenario, nodes=6)


def test_a_compaction_that_frees_nothing_is_repeated_less_and_less_often(monkeypatch):
    attempts = []

    async def abandon(engine):
        attempts.append(engine)

    monkeypatch.setattr("storage.lsm.engine.LsmEngine.compact", abandon)
    monkeypatch.setattr("services.documents.execution.space.ShardSpace.needs_compaction", lambda *_: True)
    simulate(lambda _: asyncio.sleep(100))
    assert 2 <= attempts.count(attempts[0]) <= 4


def test_a_full_disk_rejects_puts_and_accepts_deletes():
    async def scenario(cluster):
        await cluster.create()
        await cluster.things("PutItem", Item=key("a"))
        for host in cluster.members:
            host.disk.capacity_bytes = 10 * host.disk.used_bytes
        await cluster.until(lambda: all(store.disk_full_reason() for store in cluster.stores()))
        assert await error_code(cluster.things("PutItem", Item=key("b"))) == "ServiceUnavailable"
        await cluster.things("DeleteItem", Key=key("a"))
        assert await cluster.scan() == {}
        for count, host in enumerate(cluster.members[1:], 1):
            host.disk.capacity_bytes = int(1.2 * host.disk.used_bytes)
            await asyncio.sleep(15)
            assert {bool(store.deletion_reject_reason()) for store in cluster.stores()} == {count == 2}
        assert await error_code(cluster.things("DeleteItem", Key=key("a"))) == "ServiceUnavailable"
        await cluster.things("DeleteTable")

    simulate(scenario, {"disk.kept_free_share": 0.95})


@pytest.mark.parametrize("pauses", [True, False])
def test_a_restore_has_whole_transactions_and_matching_indexes(monkeypatch, pauses):
    take_group = backup.DocumentsBackup.back_up_group

    async def take_group_slowly(*arguments):
        await asyncio.sleep(0.3)
        return await take_group(*arguments)

    async def skip_pause(*_, **__):
        return True

    async def scenario(cluster):
        await create_accounts(cluster)
        stop = asyncio.Event()
        committed = []

        async def client():
            while not stop.is_set():
                with suppress(OSError, ErrorResponse):
                    await transfer_until(cluster, stop, committed)

        async def stop_client():
            stop.set()
            await running

        running = asyncio.ensure_future(client())
        await cluster.until(lambda: len(committed) > 3)
        await back_up_wipe_and_restore(cluster, "documents", stop_client)
        await cluster.settle()
        items = await cluster.scan()
        assert any(balances(items).values())
        is_consistent = sum(balances(items).values()) == 0 and await cluster.scan(IndexName="by-group") == items
        assert is_consistent == pauses
        assert not any(state.pauses() for state in cluster.states())

    monkeypatch.setattr(backup.DocumentsBackup, "back_up_group", take_group_slowly)
    if not pauses:
        monkeypatch.setattr(backup, "pause", skip_pause)
    simulate(scenario)


def test_a_stream_begins_with_open_shards_and_filters_children():
    async def scenario(cluster):
        async def shards(**options):
            arn = (await cluster.things("DescribeTable"))["Table"]["LatestStreamArn"]
            return (await cluster.call("DescribeStream", StreamArn=arn, **options))["StreamDescription"]["Shards"]

        async def children(shard):
            return await shards(ShardFilter={"Type": "CHILD_SHARDS", "ShardId": shard["ShardId"]})

        for at in (b"\x20", b"\x70", b"\xd0"):
            await cluster.split(at.ljust(16, b"\0"))
        await cluster.settle()
        await cluster.create(StreamSpecification=STREAM)
        (first,) = await shards()
        assert ("ParentShardId" in first, await children(first)) == (False, [])
        await cluster.things("PutItem", Item=key(1))
        await cluster.split(cluster.routing_key(1))
        await cluster.settle()
        assert [each["ParentShardId"] for each in await children(first)] == [first["ShardId"]] * 2
        assert (len(await shards()), len(await cluster.read_stream())) == (3, 1)
        assert await error_code(shards(ShardFilter={"Type": "OTHER"})) == "ValidationException"

        await cluster.things("UpdateTable", StreamSpecification={"StreamEnabled": False})
        await cluster.things("UpdateTable", StreamSpecification=STREAM)
        assert [sorted(each["SequenceNumberRange"]) for each in await shards()] == [["StartingSequenceNumber"]] * 2
        await cluster.things("PutItem", Item=key(2))
        assert len(await cluster.read_stream()) == 1

    simulate(scenario)


@pytest.mark.parametrize("is_new_stream", [True, False])
def test_sequence_numbers_are_unique_except_in_streams_of_earlier_releases(monkeypatch, is_new_stream):
    async def scenario(cluster):
        async def read_after(shard, number):
            position = {"ShardId": shard["ShardId"], "SequenceNumber": number}
            found = await cluster.call(
                "GetShardIterator", StreamArn=arn, ShardIteratorType="AFTER_SEQUENCE_NUMBER", **position
            )
            return (await cluster.call("GetRecords", **found))["Records"]

        with monkeypatch.context() as patch:
            if not is_new_stream:
                patch.setattr("services.documents.execution.tables.AddTable", lambda *fields, **_: AddTable(*fields))
            arn = (await cluster.create(StreamSpecification=STREAM))["TableDescription"]["LatestStreamArn"]
        await cluster.settle()
        low, high = sorted(range(2), key=cluster.routing_key)
        await cluster.split(cluster.routing_key(high))
        await cluster.settle()
        for version in range(5):
            for name in (low, high):
                await cluster.things("PutItem", Item=key(name) | {"version": {"N": str(version)}})
        records = await cluster.read_stream()
        numbers = [each["dynamodb"]["SequenceNumber"] for each in records]
        parent, first, second = (await cluster.call("DescribeStream", StreamArn=arn))["StreamDescription"]["Shards"]
        starts = {each["SequenceNumberRange"]["StartingSequenceNumber"] for each in (first, second)}
        assert int(parent["SequenceNumberRange"]["EndingSequenceNumber"]) < min(map(int, starts))
        assert (await read_after(first, numbers[1]), await read_after(second, numbers[8])) == (
            records[2:5],
            records[9:],
        )
        assert set(map(len, numbers)) == {36 if is_new_stream else 25}
        if is_new_stream:
            assert len({*numbers, *starts}) == 12
            assert await error_code(read_after(second, numbers[1])) == "ValidationException"

    simulate(scenario)


def test_a_scan_that_yields_returns_each_item_once_while_shards_split(monkeypatch):
    async def scenario(cluster):
        await cluster.create()
        for name in range(20):
            await cluster.things("PutItem", Item=key(name))
        keys = sorted(map(cluster.routing_key, range(20)))
        state_for = Store.state_for
        splits = [keys[3], keys[15], keys[4]]

        async def split_after_yield(store, at, *, fresh):
            if splits and at[:16] >= keys[5]:
                split_key = splits.pop()
                while (
                    not store.shards.local_state(split_key)
                    or store.shards.local_state(split_key).descriptor.low != split_key
                ):
                    await cluster.split(split_key)
                    await asyncio.sleep(0.1)
            return await state_for(store, at, fresh=fresh)

        monkeypatch.setattr(Store, "state_for", split_after_yield)
        items = (await cluster.things("Scan", ConsistentRead=True))["Items"]
        assert (sorted(int(item["k"]["S"]) for item in items), splits) == (list(range(20)), [])

    monkeypatch.setattr(pacing, "SLICE_US", 1)
    simulate(scenario)


def test_a_partitioned_node_stops_resolving_an_unknown_outcome():
    async def scenario(cluster):
        await cluster.create()
        await cluster.things("UpdateItem", via=0, **add("a", 1))
        for other in ("documents-2", "documents-3"):
            cluster.world.net.cut("documents-1", other)
        statuses = []
        async with asyncio.timeout(6):
            for _ in range(2):
                with pytest.raises(ErrorResponse) as failed:
                    await cluster.things("UpdateItem", via=0, **add("a", 1))
                statuses.append(failed.value.status)
        assert statuses == [500, 503]  # Only the first write was proposed.

    simulate(scenario)
