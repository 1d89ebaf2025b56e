"""The cache's page and view. Each test has its own database or its own keys."""

from base64 import b64decode, b64encode
from contextlib import closing

import pytest

from plugin.page_calls import VALUE_BYTES_MAX
from services.cache.operations.importing.connection import Connection, TlsFiles
from tests.conformance.console.stores import all_rows, console_request
from tests.conformance.console.tab import MARKUP

KEYS = ".workspace > .data-list td:first-child"
ELEMENTS = ".data-detail .data-list td"
BUTTONS = ".data-detail button"
VALUE = ".value pre"
PROBLEM = "dialog[open] .problem"


@pytest.fixture
def redis(variables):
    with closing(Connection(variables["REDIS_URL"], TlsFiles(), "the cache")) as connection:
        yield lambda *words: connection.execute(*(w if isinstance(w, bytes) else str(w).encode() for w in words))


def id_of(name):
    return "b" + b64encode(name).decode()


def names_of(rows):
    return [b64decode(row["name"]["data"]).decode() for row in rows]


async def open_keys(tab, pattern):
    await tab.click("#navigation a", "Cache")
    await tab.enter("pattern", pattern)


async def open_key(tab, name):
    await tab.click(KEYS, name)
    await tab.expect(".workspace > .data-detail > h2", name)


async def test_keys_are_searched_by_pattern_and_type_in_any_database(tab, redis):
    redis("SELECT", 11)
    redis("MSET", *(word for number in range(5000) for word in (f"many:{number}", number)))
    redis("SADD", "many:set", "a")
    redis("MSET", "", "no name", b"\xff" + MARKUP.encode(), "odd", "long" * 1000, "long name")
    await open_keys(tab, "many:*")
    await tab.click(".databases a", "Database 11: 5,004 keys")
    await tab.expect(".data-list .status", "Page 1: 50 rows, and more follow.")
    await tab.click(".data-list button", "Next")
    await tab.expect(".data-list .status", "Page 2: 50 rows, and more follow.")
    await tab.enter("type", "set")
    await tab.expect(KEYS, "many:set")
    await tab.enter("type", "")
    for pattern, name, value in (
        ("*:4321", "many:4321", "4321"),
        (r"\xff*", r"\xff" + MARKUP, "odd"),
        ("long*", "long" * 50 + "… (4.0 KB)", "long name"),
    ):
        await tab.enter("pattern", pattern)
        await tab.expect(KEYS, name)
        await tab.click(KEYS, name)
        await tab.expect(VALUE, value)
    await tab.reload()
    await tab.expect(VALUE, "long name")
    await tab.enter("database", "16")
    await tab.expect_text(".data-list .problem", "DB index is out of range")


def test_pages_have_each_key_and_element_once(variables, redis):
    redis("SELECT", 12)
    names = [f"{number:04}" for number in range(130)]
    keys = names + ["{one slot}" + name for name in names]
    redis("MSET", *(word for key in keys for word in (key, "x")))
    assert sorted(names_of(all_rows(variables, "cache/list", database=12))) == keys
    redis("RPUSH", "list", *names)
    redis("SADD", "set", *names)
    redis("HSET", "hash", *(word for name in names for word in (name, name)))
    redis("ZADD", "zset", *(word for name in names for word in (1, name)))
    ids = [redis("XADD", "stream", "*", "field", name).decode() for name in names]
    expected = {"list": list(map(str, range(130))), "set": names, "hash": names, "zset": names, "stream": ids[::-1]}
    for kind, elements in expected.items():
        asked = {"database": 12, "key": id_of(kind.encode()), "type": kind}
        found = names_of(all_rows(variables, "cache/list_elements", **asked, limit=17))
        assert (sorted(found) if kind in {"set", "hash"} else found) == elements
        if kind != "stream":  # An ID can contain any digits.
            assert len(all_rows(variables, "cache/list_elements", **asked, contains=b64encode(b"0129").decode())) == 1


async def test_a_string_is_created_edited_and_deleted(tab, redis):
    await open_keys(tab, "string:*")
    await tab.click(".toolbar button", "New key")
    await tab.submit("Continue", key="string:a", ttl="3000")
    await tab.submit("Create", value="first")
    await tab.expect(VALUE, "first")
    await tab.expect_text(".data-detail dd", " min")
    await tab.click(BUTTONS, "Edit")
    redis("SET", "string:a", "second", "KEEPTTL")
    await tab.submit("Save", value="lost")
    await tab.expect_text(PROBLEM, "the value has changed")
    await tab.submit("Cancel")
    await tab.click(KEYS, "string:a")
    await tab.expect(VALUE, "second")
    await tab.click(BUTTONS, "Edit")
    await tab.submit("Save", value="third")
    await tab.expect(VALUE, "third")
    assert redis("TTL", "string:a") > 2000
    await tab.click(BUTTONS, "Set TTL")
    await tab.submit("Save", ttl="")
    await tab.expect(".data-detail dd:last-child", "none")
    assert redis("TTL", "string:a") == -1
    await tab.click(".toolbar button", "New key")
    await tab.submit("Continue", key="string:a", type="list")
    await tab.submit("Create")
    await tab.expect_text(PROBLEM, "the key already exists")
    await tab.submit("Cancel")
    await tab.click(BUTTONS, "Delete key")
    await tab.submit("Delete")
    await tab.expect(KEYS)
    assert redis("EXISTS", "string:a") == 0


async def test_a_dialog_deletes_from_the_database_that_it_names(tab, redis):
    for database in (13, 0):
        redis("SELECT", database)
        redis("SET", "twice", "x")
    await open_keys(tab, "twice")
    await tab.expect(KEYS, "twice")
    await open_key(tab, "twice")
    await tab.click(BUTTONS, "Delete key")
    await tab.enter("database", "13")
    await tab.expect_text(".databases [aria-current=true]", "Database 13")
    await tab.submit("Delete")
    await tab.expect("dialog[open]")
    assert redis("EXISTS", "twice") == 0
    redis("SELECT", 13)
    assert redis("EXISTS", "twice") == 1


async def test_each_collection_is_created_and_edited(tab, redis):
    await open_keys(tab, "edited:*")
    for kind, first, second, change, cells in (
        ("list", {"value": "a"}, {"value": "a"}, {"value": "b"}, ["0", "a", "1", "b"]),
        ("hash", {"field": "f", "value": "a"}, {"field": "g", "value": "a"}, {"value": "b"}, ["f", "a", "g", "b"]),
        ("set", {"member": "f"}, {"member": "g"}, {"member": "h"}, ["f", "h"]),
        ("zset", {"member": "f"}, {"member": "g", "score": "1"}, {"score": "-inf"}, ["g", "-inf", "f", "0"]),
    ):
        await tab.click(".toolbar button", "New key")
        await tab.submit("Continue", key=(key := f"edited:{kind}"), type=kind, ttl="3000")
        await tab.submit("Create", **first)
        await tab.expect(".workspace > .data-detail > h2", key)
        await tab.click(BUTTONS, "Add ")
        await tab.submit("Add", **second)
        await tab.click(f"{ELEMENTS}:first-child", "1" if kind == "list" else "g")
        await tab.click(BUTTONS, "Edit ")
        await tab.submit("Save", **change)
        await tab.expect(ELEMENTS, *cells)
        if kind == "list":  # An edit ends the selection.
            await tab.click(f"{ELEMENTS}:first-child", "1")
        await tab.click(".data-detail .data-detail button", "Delete ")
        await tab.submit("Delete")
        await tab.expect(f"{ELEMENTS}:first-child", "0" if kind == "list" else "f")
        assert redis("TTL", key) > 2000
    assert redis("LRANGE", "edited:list", 0, -1) == [b"a"]


async def test_a_row_of_a_list_that_has_shifted_selects_no_other_element(tab, redis):
    redis("RPUSH", "shifted", "job-0", "job-1", "job-2")
    await open_keys(tab, "shifted")
    await open_key(tab, "shifted")
    await tab.expect(f"{ELEMENTS}:last-child", "job-0", "job-1", "job-2")
    redis("LPOP", "shifted")
    await tab.click(ELEMENTS, "job-1")
    await tab.expect_text(".data-detail .data-detail .problem", "The list has changed")
    assert await tab.texts(".data-detail .data-detail button") == []


async def test_a_stream_is_searched_and_changed(tab, redis):
    redis("XADD", "stream:a", "1-1", "name", MARKUP)
    await open_keys(tab, "stream:a")
    await open_key(tab, "stream:a")
    await tab.expect(".data-detail .status", "Page 1: 1 row.")  # The new entry then shows that the view was reloaded.
    await tab.click(BUTTONS, "Add entry")
    await tab.submit("Add", fields="a=1=2\nb=\\xff")
    await tab.expect(f"{ELEMENTS}:last-child", r"a=1=2, b=\xff", f"name={MARKUP}")
    await tab.enter("contains", "bold")
    await tab.expect(".data-detail .status", "Page 1: 1 row.")
    await tab.click(ELEMENTS, "1-1")
    await tab.expect(VALUE, MARKUP)
    await tab.click(BUTTONS, "Delete entry")
    await tab.submit("Delete")
    await tab.expect(".data-detail .status", "No matches.")
    assert [fields for _, fields in redis("XRANGE", "stream:a", "-", "+")] == [[b"a", b"1=2", b"b", b"\xff"]]


def test_an_edit_changes_nothing_else(variables, redis):
    def change(kind, element, content, between=()):
        target = {"key": id_of(f"kept:{kind}".encode()), "type": kind, "element": id_of(element)}
        version = console_request(variables, "calls/cache/get_element", target).json()["version"]
        if between:
            redis(*between)
        parameters = target | {"version": version, "content": content}
        return console_request(variables, "calls/cache/change_element", parameters).status

    redis("HSETEX", "kept:hash", "EX", 3000, "FIELDS", 1, "f", "old")
    assert change("hash", b"f", {"value": "AA=="}, ("HSET", "kept:hash", "other", "x")) == 200
    assert redis("HTTL", "kept:hash", "FIELDS", 1, "f")[0] > 2000
    redis("RPUSH", "kept:list", "a", "b")
    assert change("list", b"1", None, ("LPUSH", "kept:list", "shifted")) == 409
    redis("ZADD", "kept:zset", 1, "a", 2, "b")
    assert change("zset", b"a", {"name": "Yg=="}) == 409
    assert change("zset", b"a", {"name": "Yw==", "score": "nan"}) == 400
    assert redis("ZRANGE", "kept:zset", 0, -1, "WITHSCORES") == [b"a", b"1", b"b", b"2"]
    redis("SETRANGE", "kept:cut", VALUE_BYTES_MAX, "x")
    cut = console_request(variables, "calls/cache/get", key := {"key": id_of(b"kept:cut")}).json()
    assert cut["value"]["size"] == VALUE_BYTES_MAX + 1
    written = console_request(variables, "calls/cache/set_string", key | {"version": cut["version"], "value": ""})
    assert written.status == 409


def test_a_name_with_wildcards_finds_its_key_first_and_once(variables, redis):
    redis("SELECT", 10)
    redis("MSET", "a[1]", 1, "a1", 1, "b?", 1, "b1", 1, "c\\d", 1, "x1y2z", 1, "xy2z", 1, "?" * 300, 1)
    for pattern, names in (
        ("a[1]", ["a[1]", "a1"]),
        ("b?", ["b?", "b1"]),
        ("c\\d", ["c\\d"]),
        ("*x?y[0-9]*", ["x1y2z"]),
        ("?" * 300, ["?" * 200]),
    ):
        for limit in (1, 50):
            asked = {"database": 10, "pattern": b64encode(pattern.encode()).decode(), "limit": limit}
            assert names_of(all_rows(variables, "cache/list", **asked)) == names


def test_huge_values_and_names_are_cut(variables, redis):
    redis("SELECT", 9)
    redis("HSET", "hash", "huge", huge := b"a" * (33 << 20) + b"end", "small", "x")
    asked = {"database": 9, "key": id_of(b"hash"), "type": "hash"}
    rows = all_rows(variables, "cache/list_elements", **asked)
    assert [row["values"][0]["size"] for row in rows] == [len(huge), 1]
    assert names_of(all_rows(variables, "cache/list_elements", **asked, contains="ZW5k")) == ["huge"]
    asked["element"] = id_of(b"huge")
    version = console_request(variables, "calls/cache/get_element", asked).json()["version"]
    deletion = asked | {"version": version, "content": None}
    assert console_request(variables, "calls/cache/change_element", deletion).status == 200
    redis("SET", huge[: 9 << 20], "x")
    [row] = [row for row in all_rows(variables, "cache/list", database=9) if row["name"]["size"] == 9 << 20]
    assert console_request(variables, "calls/cache/delete", {"database": 9, "key": row["id"]}).status == 200
    redis("FLUSHDB")


def test_browsing_does_not_count_as_an_access(variables, redis):
    redis("SET", "idle", "x")
    redis("RESTORE", "idle", 0, redis("DUMP", "idle"), "REPLACE", "IDLETIME", 1000)
    assert console_request(variables, "calls/cache/get", {"key": id_of(b"idle")}).status == 200
    assert redis("OBJECT", "IDLETIME", "idle") >= 900


async def test_an_unchanged_ttl_is_not_written(tab, redis):
    redis("SET", "ttl:kept", "x")
    await open_keys(tab, "ttl:kept")
    await open_key(tab, "ttl:kept")
    redis("EXPIRE", "ttl:kept", 3000)
    await tab.click(BUTTONS, "Set TTL")
    await tab.submit("Save")
    await tab.expect("dialog[open]")
    assert redis("TTL", "ttl:kept") > 2000
