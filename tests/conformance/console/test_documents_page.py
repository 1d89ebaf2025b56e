"""The document store's page and view. Each test has its own table."""

import json
from urllib.parse import urlencode

import pytest

from tests.conformance.clusters import wait_for
from tests.conformance.console.stores import all_rows, aws_client, console_request
from tests.conformance.console.tab import MARKUP

FIRST = ".data-list td:first-child"
SECOND = ".data-list td:nth-child(2)"
BUTTONS = ".data-detail button"
CELLS = ".data-detail td"
PROBLEM = "dialog[open] .problem"
DIGITS = "12345678901234567890123456789012345678"


@pytest.fixture(scope="module")
def dynamodb(variables):
    return aws_client(variables, "dynamodb")


def key_schema(partition, sort):
    kinds = dict.fromkeys(partition, "HASH") | dict.fromkeys(sort, "RANGE")
    return [{"AttributeName": name, "KeyType": kind} for name, kind in kinds.items()]


def create_table(dynamodb, name, types, items=(), **indexes):
    """Creates a table whose key is the first two of `types`. An index is a partition key and a sort key."""
    definitions = [
        {"IndexName": index, "KeySchema": key_schema(*keys), "Projection": {"ProjectionType": "KEYS_ONLY"}}
        for index, keys in indexes.items()
    ]
    dynamodb.create_table(
        TableName=name,
        AttributeDefinitions=[{"AttributeName": each, "AttributeType": kind} for each, kind in types.items()],
        KeySchema=key_schema(list(types)[:1], list(types)[1:2]),
        BillingMode="PAY_PER_REQUEST",
        **{"GlobalSecondaryIndexes": definitions} if indexes else {},
    )
    for at in range(0, len(items), 25):
        dynamodb.batch_write_item(RequestItems={name: [{"PutRequest": {"Item": each}} for each in items[at : at + 25]]})


def wait_for_rows(variables, count, **query):
    """Waits for a global index, which is updated asynchronously."""
    wait_for("the index has its items", lambda: len(all_rows(variables, "documents/list", **query)) == count, 60)


async def open_table(tab, name):
    await tab.click("#navigation a", "Documents")
    await tab.enter("contains", name)
    await tab.expect(".data-list a", name)
    await tab.click(".data-list a", name)
    await tab.expect_text(".indexes a", name)
    await tab.expect(".breadcrumbs bdi", "Documents", name)


async def test_a_long_key_ends_with_an_ellipsis(tab, dynamodb):
    columns = {f"attribute_{number}": {"N": "1"} for number in range(20)}
    create_table(dynamodb, "long-key", {"id": "S"}, [{"id": {"S": "k" * 60}, **columns}])
    await open_table(tab, "long-key")
    await tab.expect(SECOND, "1")
    script = """{
        const key = document.querySelector(".data-list button.name");
        key.scrollWidth > key.clientWidth && getComputedStyle(key).textOverflow;
    }"""
    assert await tab.session.evaluate(script) == "ellipsis"


async def test_a_table_and_an_index_are_queried_and_scanned(tab, dynamodb, variables):
    items = [{"user": {"S": f"u{n % 2}"}, "n": {"N": str(n)}, "total": {"N": str(2 * n)}} for n in range(130)]
    items[7] |= {"city": {"S": "Oslo"}, "note": {"S": MARKUP}}
    create_table(dynamodb, "queried", {"user": "S", "n": "N", "city": "S"}, items, by_city=(["city"], []))
    await open_table(tab, "queried")
    await tab.expect(".indexes td:nth-child(3)", "user (string)", "city (string)")
    await tab.enter("filter", "total = 250 -- a comment")
    await tab.expect(SECOND, "125")
    await tab.enter("filter", "total =")
    await tab.expect_text(".data-list .problem", "ValidationException")
    await tab.enter("filter", "")
    await tab.enter("partition", "u0")
    await tab.expect(SECOND, *map(str, range(0, 100, 2)))
    await tab.click(".data-list button", "Next")
    await tab.expect(SECOND, *map(str, range(100, 130, 2)))
    for name, value in {"operator": "between", "sort": "10", "sort_end": "16", "order": "descending"}.items():
        await tab.enter(name, value)
    await tab.enter("filter", "total = 20 OR total > 25")
    await tab.expect(SECOND, "16", "14", "10")
    await tab.reload()
    await tab.expect(SECOND, "16", "14", "10")
    wait_for_rows(variables, 1, table="queried", index="by_city")
    await tab.click(".indexes a", "by_city")
    await tab.expect(".data-list th", "city", "user", "n")
    await tab.enter("partition", "Oslo")
    await tab.expect(FIRST, "'Oslo'")
    await tab.click(FIRST, "Oslo")
    await tab.expect_text(CELLS, MARKUP)


def test_queries_accept_any_key(variables, dynamodb):
    odd = 'a "b".c'
    items = [{odd: {"B": b"\xff"}, "s": {"S": f"it's {n}"}, "x": {"N": "1"}, "y": {"N": str(n)}} for n in range(12)]
    types = {odd: "B", "s": "S", "x": "N", "y": "N"}
    create_table(dynamodb, "odd.keys", types, items, compound=([odd, "x"], ["y", "s"]))
    query = {"table": "odd.keys", "partition": ["/w=="], "limit": 2, "is_descending": True}
    rows = all_rows(variables, "documents/list", **query, operator="begins_with", sort="it's 1")
    assert [row["keys"][1] for row in rows] == ["'it''s 11'", "'it''s 10'", "'it''s 1'"]
    query |= {"index": "compound", "partition": ["/w==", "1"]}
    wait_for_rows(variables, 12, **query)
    rows = all_rows(variables, "documents/list", **query, operator="<", sort="3")
    assert [row["keys"][2] for row in rows] == ["2", "1", "0"]
    assert console_request(variables, "calls/documents/list", query, has_key=False).status == 401


def test_the_tables_of_every_region_can_be_read(variables):
    for region, stored_name in ("eu-west-1", "regional"), ("us-east-1", "us-east-1:regional"):
        create_table(aws_client(variables, "dynamodb", region), "regional", {"id": "S"}, [{"id": {"S": region}}])
        rows = all_rows(variables, "documents/list", table=stored_name)
        assert [row["keys"] for row in rows] == [[f"'{region}'"]]


def test_a_filter_can_be_in_parentheses(variables, dynamodb):
    items = [{"id": {"S": name}, "n": {"N": str(n)}, "v": {"N": str(n)}} for name in "ab" for n in range(3)]
    create_table(dynamodb, "grouped", {"id": "S", "n": "N"}, items)
    for condition in ("(v = 0 OR v = 2)", "v = 0 OR v = 2", "NOT v = 1"):
        query = {"table": "grouped", "filter": condition}
        assert len(all_rows(variables, "documents/list", **query)) == 4
        rows = all_rows(variables, "documents/list", **query, partition=["a"])
        assert [row["keys"] for row in rows] == [["'a'", "0"], ["'a'", "2"]]


def test_a_search_reads_the_whole_table(variables, dynamodb):
    items = [{"id": {"N": str(n)}, "v": {"N": str(n)}, "text": {"S": "x" * 300}} for n in range(1200)]
    create_table(dynamodb, "searched", {"id": "N"}, items)
    rows = all_rows(variables, "documents/list", table="searched", filter="v < 40", limit=7)
    assert sorted(int(row["keys"][0]) for row in rows) == list(range(40))
    last = dynamodb.scan(TableName="searched")["Items"][-1]["v"]["N"]
    query = urlencode({"folder": "searched", "prefix": f"v = {last}"})
    [_, row] = console_request(variables, f"views/documents/0?{query}").json()["rows"]
    assert row["name"] == last
    assert row["cells"][0].endswith(" characters)")


async def test_an_item_is_created_edited_and_deleted(tab, dynamodb):
    async def edit(old, new):
        await tab.expect_text("dialog[open] button", "Save")
        text = await tab.session.evaluate("document.querySelector('dialog[open] textarea').defaultValue ||= "
                                          "document.querySelector('dialog[open] textarea').value")  # fmt: skip
        await tab.submit("Save", text=text.replace(old, new))

    def stored():
        return dynamodb.get_item(TableName="edited", Key=key, ConsistentRead=True).get("Item")

    create_table(dynamodb, "edited", {"id": "N"})
    key = {"id": {"N": DIGITS}}
    item = key | {"s": {"S": "old\r\n"}, "n": {"N": f"0.{DIGITS}"}, "yes": {"BOOL": True}, "none": {"NULL": True}}
    item |= {"l": {"L": [{"M": {"__proto__": {"N": DIGITS}}}]}, "ss": {"SS": ["a"]}, "ns": {"NS": [DIGITS]}}
    await open_table(tab, "edited")
    await tab.expect_text(".data-list .status", "There are no items.")
    await tab.click(".toolbar button", "New item")
    plain = f"""{{"id": {DIGITS}, "s": "old\\r\\n", "n": 0.{DIGITS}, "yes": true, "none": null,
        "l": [{{"__proto__": {DIGITS}}}], "ss": {{"$set": ["a"]}}, "ns": {{"$set": [{DIGITS}]}},
        "b": {{"$binary": "AP8="}}, "bs": {{"$set": [{{"$binary": "/w=="}}]}}}}"""
    await tab.submit("Create", text=plain)
    await tab.expect(FIRST, DIGITS)
    item |= {"b": {"B": b"\0\xff"}, "bs": {"BS": [b"\xff"]}}
    assert stored() == item
    await tab.click(".toolbar button", "New item")
    await tab.submit("Create", text=f'{{"id": {DIGITS}}}')
    await tab.expect_text(PROBLEM, "already exists")
    await tab.submit("Cancel")

    await tab.click(BUTTONS, "Edit")
    dynamodb.put_item(TableName="edited", Item=(item := item | {"yes": {"BOOL": False}}))
    await edit("true", '"lost"')
    await tab.expect_text(PROBLEM, "the item has changed")
    await edit(f'"id": {DIGITS}', '"id": 1')
    await tab.expect_text(PROBLEM, "the key of an item cannot be changed")
    await edit('"s": "old', f'"added": {DIGITS}, "renamed": "new')
    await tab.expect_text(CELLS, "renamed")
    del item["s"]
    assert stored() == item | {"added": {"N": DIGITS}, "renamed": {"S": "new\r\n"}}
    await tab.click(BUTTONS, "Delete")
    await tab.submit("Delete")
    await tab.expect(FIRST)
    assert stored() is None


async def test_attributes_are_columns(tab, dynamodb):
    item = {"pk": {"S": "USER#17"}, "sk": {"N": "1"}, MARKUP: {"S": "long " * 100}, "__proto__": {"N": "2"}}
    wide = {"pk": {"S": "USER#17"}, "sk": {"N": "2"}} | {f"a{n:02}": {"N": str(n)} for n in range(25)}
    create_table(dynamodb, "columns", {"pk": "S", "sk": "N"}, [item, wide])
    await open_table(tab, "columns")
    names = [f"a{n:02}" for n in range(18)]
    await tab.expect(".data-list th", "pk", "sk", MARKUP, "__proto__", *names, "Other attributes")
    await tab.expect(".data-list td:nth-child(4)", "2", "")
    await tab.expect(".data-list td:last-child", "0", "7")
    await tab.click(FIRST, "USER#17")
    await tab.expect_text(BUTTONS, "Edit")
    assert await tab.session.evaluate("document.querySelector('.data-list td bdi').getClientRects().length") == 1


def test_dynamodb_json_is_accepted_and_its_plain_form_is_equal(variables, dynamodb):
    def call(name, **parameters):
        response = console_request(variables, f"calls/documents/{name}", {"table": "typed", **parameters})
        assert response.status == 200, response.data
        return response.json()

    create_table(dynamodb, "typed", {"id": "S"})
    numbers = [{"N": text} for text in ("+1", ".5", "1.", "007", "-0", "1E+125", "-1e-130")]
    item = {"id": {"S": "a"}, "numbers": {"L": numbers}, "map": {"M": {"$set": {"NS": ["+.5"]}}}}
    first = call("get", key=call("create", text=json.dumps(item)))
    second = call("get", key=call("create", text=first["plain_text"].replace('"a"', '"b"'), is_plain=True))
    assert second["text"] == first["text"].replace('"a"', '"b"')


@pytest.mark.parametrize("value", ['{"M": {"city": {"S": "a", "zip": {"S": "1"}}}}', '{"L": [{"S": "a", "s": "b"}]}'])
def test_a_misplaced_nested_attribute_is_rejected(variables, value):
    response = console_request(variables, "calls/documents/create", {"table": "none", "text": f'{{"a": {value}}}'})
    assert (response.status, b"each attribute needs a type" in response.data) == (400, True)


def test_an_oversized_text_is_rejected_before_it_is_parsed(variables):
    response = console_request(variables, "calls/documents/create", {"table": "none", "text": "[" * (5 << 20)})
    assert (response.status, b"limited to 400 KB" in response.data) == (413, True)


def test_an_item_with_many_attributes_is_deleted_unless_it_has_changed(variables, dynamodb):
    item = (key := {"id": {"S": "a"}}) | {f"a{n}": {"N": "1"} for n in range(1100)}
    item["set"] = {"SS": list("cbeadf")}
    create_table(dynamodb, "wide", {"id": "S"}, [item])
    target = {"table": "wide", "key": json.dumps(key)}
    target["original"] = console_request(variables, "calls/documents/get", target).json()["text"]
    changed = [item | {name: {"N": "2"}} for name in ("a0", "a999", "added")]
    for stored, status in (*((each, 409) for each in changed), (item, 200)):
        dynamodb.put_item(TableName="wide", Item=stored)
        assert console_request(variables, "calls/documents/delete", target).status == status
    assert console_request(variables, "calls/documents/delete", target).status == 409
    assert "Item" not in dynamodb.get_item(TableName="wide", Key=key, ConsistentRead=True)
