"""The final checks of the accounts table: its balances, its stream, its global index and its item counts."""

import asyncio
from collections.abc import Collection

from lab.sim.scenario_config import GuaranteeViolation
from services.documents.simulation.client import Document, TableClient
from services.documents.simulation.workload import INDEX, amounts_of

CONVERGENCE_PAUSES_S = (0.0, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0)
"""The pauses before the comparisons of the index with the table. The last comparison must find them equal."""


async def audit_table(client: TableClient, transfers: Collection[int]) -> None:
    """Checks the table after its clients have stopped. Raises GuaranteeViolation."""
    while True:
        items = await _scan(client, {"ConsistentRead": True})
        table = await _describe(client)
        changes = await _read_stream(client, table["LatestStreamArn"])
        # A write with an unknown outcome can still take effect during the audit.
        if items == await _scan(client, {"ConsistentRead": True}):
            break
    check_balances(items, transfers)
    check_stream(items, changes)
    problem = ""
    for pause_s in CONVERGENCE_PAUSES_S:
        await asyncio.sleep(pause_s)
        problem = await _compare_index(client)
        if not problem:
            return
    raise GuaranteeViolation(problem)


async def _compare_index(client: TableClient) -> str:
    """Returns how the index or the item counts differ from the table, or an empty string."""
    items = await _scan(client, {"ConsistentRead": True})
    entries = await _scan(client, {"IndexName": INDEX})
    if entries != items:
        return f"the index does not converge: it has {_balances(entries)}, and the table has {_balances(items)}"
    table = await _describe(client)
    counts = [table["ItemCount"], table["GlobalSecondaryIndexes"][0]["ItemCount"]]
    if counts != [len(items)] * 2:
        return f"the table has {len(items)} items, but the counts of the table and its index are {counts}"
    return ""


async def _describe(client: TableClient) -> Document:
    table: Document = (await client.call_until_success("DescribeTable", {"TableName": client.table}))["Table"]
    return table


def check_balances(items: list[Document], transfers: Collection[int]) -> None:
    """Checks that each balance is the sum of its amounts, and that each transfer is in both accounts or in neither."""
    for item in items:
        if int(item["balance"]["N"]) != sum(amounts_of(item)):
            raise GuaranteeViolation(f"a balance is not the sum of its amounts: {item}")
    moved = {amount for item in items for amount in amounts_of(item) if abs(amount) in transfers}
    partial = sorted(amount for amount in moved if -amount not in moved)
    if partial:
        raise GuaranteeViolation(f"the transfers {partial} changed only one account")


def check_stream(items: list[Document], changes: list[Document]) -> None:
    """Checks that the stream has each change of each item once and in order. Each change appends one amount."""
    replayed: dict[str, Document] = {}
    numbers: dict[str, int] = {}
    for change in changes:
        account = change["Keys"]["account"]["S"]
        number = int(change["SequenceNumber"])
        old = change.get("OldImage")
        new = change["NewImage"]
        follows_previous = old == replayed.get(account) and number > numbers.get(account, 0)
        appends_one_amount = amounts_of(new)[:-1] == amounts_of(old)
        if not (follows_previous and appends_one_amount):
            previous = amounts_of(replayed.get(account))
            raise GuaranteeViolation(f"a stream record does not follow {previous} of {account}: {change}")
        replayed[account] = new
        numbers[account] = number
    final = sorted(replayed.values(), key=_account)
    if final != items:
        raise GuaranteeViolation(f"the stream ends with {_balances(final)}, but the table has {_balances(items)}")


def _account(item: Document) -> str:
    return str(item["account"]["S"])


def _balances(items: list[Document]) -> list[str]:
    return [f"{_account(item)}={item['balance']['N']}" for item in items]


async def _scan(client: TableClient, options: Document) -> list[Document]:
    """Returns the entries of the table or its index, sorted by account."""
    request = {"TableName": client.table, **options}
    items = []
    while True:
        page = await client.call_until_success("Scan", request)
        items += page["Items"]
        if "LastEvaluatedKey" not in page:
            return sorted(items, key=_account)
        request["ExclusiveStartKey"] = page["LastEvaluatedKey"]


async def _read_stream(client: TableClient, arn: str) -> list[Document]:
    """Returns all changes in a stream. It reads parent shards first, and starts again if a shard splits meanwhile."""
    while True:
        shards = await _list_shards(client, arn)
        changes = []
        for shard in shards:
            position = {"StreamArn": arn, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"}
            iterator = (await client.call_until_success("GetShardIterator", position))["ShardIterator"]
            while iterator:
                page = await client.call_until_success("GetRecords", {"ShardIterator": iterator})
                changes += [record["dynamodb"] for record in page["Records"]]
                if not page["Records"]:
                    break
                iterator = page.get("NextShardIterator")
        if shards == await _list_shards(client, arn):
            return changes


async def _list_shards(client: TableClient, arn: str) -> list[str]:
    request = {"StreamArn": arn}
    shards: list[str] = []
    while True:
        page = (await client.call_until_success("DescribeStream", request))["StreamDescription"]
        for shard in page["Shards"]:
            if "ParentShardId" in shard and shard["ParentShardId"] not in shards:
                raise GuaranteeViolation(f"the stream shard {shard['ShardId']} is listed before its parent")
            shards.append(shard["ShardId"])
        if "LastEvaluatedShardId" not in page:
            return shards
        request["ExclusiveStartShardId"] = page["LastEvaluatedShardId"]
