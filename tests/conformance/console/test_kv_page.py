"""kv's page, and with it the shared list, detail view, value viewer and dialogs."""

from base64 import b64decode, b64encode

import pytest
import urllib3

from services.kv.operations.calls import SCANNED_KEYS
from tests.conformance.console.tab import MARKUP

NAMES = ".data-list td:first-child"
VALUE = ".value pre"
SVG = b'<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9"><script>top.hasRun = true</script></svg>'


class Kv:
    def __init__(self, url):
        self._url = url

    def post(self, path, body):
        response = urllib3.request("POST", f"{self._url}/v3/{path}", json=body, timeout=60)
        assert response.status == 200, response.data
        return response.json()

    def put(self, values, **options):
        puts = [{"request_put": {"key": encode(k), "value": encode(v), **options}} for k, v in values.items()]
        for at in range(0, len(puts), 100):
            self.post("kv/txn", {"success": puts[at : at + 100]})

    def get(self, key):
        found = self.post("kv/range", {"key": encode(key)}).get("kvs")
        return b64decode(found[0].get("value", "")) if found else None


def encode(data):
    return b64encode(data).decode()


@pytest.fixture
def kv(variables):
    return Kv("http://" + variables["ETCDCTL_ENDPOINTS"].split(",")[0].removeprefix("http://"))


async def open_keys(tab, prefix):
    await tab.click("#navigation a", "kv")
    await tab.enter("prefix", prefix)


async def test_keys_are_paged_searched_and_opened_with_the_keyboard(tab, kv):
    names = [f"many/{number:05}" for number in range(SCANNED_KEYS + 100)]
    kv.put({name.encode(): name.encode() for name in names})
    await tab.visit(await tab.session.evaluate("location.origin") + "/?page=kv/keys&prefix=many/")
    await tab.expect(NAMES, *names[:50])
    await tab.click(".data-list button", "Next")
    await tab.expect(NAMES, *names[50:100])
    await tab.click(".data-list button", "Previous")
    await tab.expect(NAMES, *names[:50])
    await tab.enter("contains", "099")
    await tab.expect(NAMES, *(matches := [name for name in names if "099" in name]))
    await tab.session.evaluate("document.querySelector('.data-list button.name').focus()")
    await tab.press("ArrowDown")
    await tab.press("Enter")
    await tab.expect(VALUE, matches[1])
    await tab.reload()
    await tab.expect(VALUE, matches[1])
    await tab.expect(NAMES, *matches)


async def test_values_are_shown_as_json_text_hex_or_an_image(tab, kv):
    values = {b"json": b'{"n":12345678901234567890,"a":[],"s":"{,\\""}', b"binary": b"\0\xffA", b"svg": SVG}
    values |= {MARKUP.encode(): MARKUP.encode(), b"long": b"x" * 150_000, b"\xff\n\\x41\xc3\xa9": b"odd"}
    kv.put({b"formats/" + name: value for name, value in values.items()})
    await open_keys(tab, "formats/")
    await tab.click(NAMES, "formats/json")
    await tab.expect(VALUE, '{\n  "n": 12345678901234567890,\n  "a": [],\n  "s": "{,\\""\n}')
    await tab.click(".formats button", "Text")
    await tab.expect(VALUE, values[b"json"].decode())
    await tab.click(NAMES, "formats/binary")
    await tab.expect_text(VALUE, "00 ff 41")
    await tab.click(NAMES, MARKUP)
    await tab.expect(VALUE, MARKUP)
    await tab.assert_clean()
    await tab.click(NAMES, "formats/long")
    await tab.click(".value button", "Show more (66% shown)")
    await tab.expect(VALUE, "x" * 150_000)
    await tab.click(NAMES, "formats/svg")
    await tab.expect(".value img", "")
    assert await tab.session.evaluate("document.querySelector('.value img').decode().then(() => !window.hasRun)")
    await tab.enter("prefix", shown := r"formats/\xff\x0a\x5cx41é")
    await tab.expect(NAMES, shown)


async def test_the_shared_components_lose_no_input(tab):
    await open_keys(tab, "input/")
    await tab.session.evaluate(r"""import("./forms.js").then(({ editDialog }) => {
        const fields = [{ name: "line", value: "a\nb" }, { name: "text", rows: 2, value: "a\r\nb" }, { name: "typed" }];
        editDialog("Edit", "Save", fields, values => { window.saved = values; });
        document.querySelector("[name=typed]").focus();
    })""")
    await tab.press("Enter")
    assert await tab.session.evaluate("saved") == {"line": "a\nb", "text": "a\r\nb", "typed": ""}
    await tab.expect("dialog.editor")
    await tab.click(".toolbar button", "New key")
    await tab.press("ArrowDown")  # Browsers let a page keep a dialog open only after a user's action.
    await tab.session.call("Input.insertText", text="typed")
    await tab.press("Escape")
    await tab.expect_text("dialog[open] .problem", "Press Escape again")
    await tab.press("Escape")
    await tab.expect("dialog.editor")


async def test_a_refresh_during_a_change_of_filters_starts_at_the_first_page(tab):
    await open_keys(tab, "")
    cursors = await tab.session.evaluate("""import("./list.js").then(async ({ DataList }) => {
        const cursors = [], page = { signal: new AbortController().signal, element: document.body };
        const load = async ({ cursor }) => (cursors.push(cursor), { rows: Array(50).fill(0), next: `${cursor}+` });
        const list = new DataList(page, { load, columns: [["Name", String]] });
        await list.restart();
        await list.turn(["", list.next]);
        list.restart();
        list.following.click();
        await list.refresh();
        return cursors;
    })""")
    assert cursors == ["", "+", "", ""]


async def test_an_empty_list_shows_commands_as_code(tab):
    html = await tab.session.evaluate("""import("./list.js").then(async ({ DataList }) => {
        const page = { signal: new AbortController().signal, element: document.createElement("div") };
        const list = new DataList(page, { load: () => ({ rows: [] }), columns: [], empty: "<b> `a <i>` or `b" });
        await list.restart();
        return list.status.innerHTML;
    })""")
    assert html == "&lt;b&gt; <code>a &lt;i&gt;</code> or `b"


async def test_a_key_is_created_edited_and_deleted(tab, kv):
    await open_keys(tab, "edited/")
    await tab.expect(".data-list .status", "No matches.")
    await tab.click(".toolbar button", "New key")
    await tab.submit("Create", key="edited/a", value="é\n")
    await tab.expect(VALUE, "é\n")
    await tab.click(".data-detail button", "Edit")
    kv.put({b"edited/a": b"a\r\nb"}, lease=kv.post("lease/grant", {"TTL": 3000})["ID"])
    await tab.submit("Save", value="lost")
    await tab.expect_text("dialog[open] .problem", "the key has changed")
    await tab.submit("Cancel")
    await tab.click(NAMES, "edited/a")
    await tab.expect_text(".data-detail dd", " min")
    await tab.click(".data-detail button", "Edit")
    await tab.submit("Save")
    await tab.expect_text(".data-list td:nth-child(2)", "3")
    assert kv.get(b"edited/a") == b"a\r\nb"
    await tab.expect(".data-list td:last-child", "yes")
    await tab.expect(".data-detail dd:first-of-type", "3")
    await tab.click(".data-detail button", "Delete")
    await tab.submit("Cancel")
    assert kv.get(b"edited/a") is not None
    await tab.click(".data-detail button", "Delete")
    await tab.submit("Delete")
    await tab.expect(NAMES)
    assert kv.get(b"edited/a") is None


async def test_the_editor_of_a_value_starts_in_its_text_area(tab, kv):
    kv.put({b"focused/a": b"1"})
    await open_keys(tab, "focused/")
    await tab.click(NAMES, "focused/a")
    await tab.click(".data-detail button", "Edit")
    await tab.expect("dialog[open] textarea:focus", "")


async def test_refresh_shows_the_new_value_of_the_open_key(tab, kv):
    kv.put({b"refreshed": b"old"})
    await open_keys(tab, "refreshed")
    await tab.click(NAMES, "refreshed")
    await tab.expect(VALUE, "old")
    kv.put({b"refreshed": b"new"})
    await tab.click(".toolbar button", "Refresh")
    await tab.expect(VALUE, "new")
