"""Texts whose layout takes quadratic time: the pages must show and edit them without blocking the tab."""

import json
from contextlib import asynccontextmanager, closing

import pytest

from services.cache.operations.importing.connection import Connection, TlsFiles
from tests.conformance.console.test_telemetry_pages import export, open_page
from tests.conformance.telemetry.test_console_pages import attributes, log, span

CPU_S_MAX = 5.0
ALTERNATING = "a\u05d0"
VALUES = {
    "combining": ("a" + "\u0301" * (2**20 - 1)).encode(),
    "alternating": (ALTERNATING * 600_000).encode(),
    "joined": ("\u0628" * 1_000_000).encode(),
    "lines": ("\u05d0" + "a\n" * 1_000_000).encode(),
    "emoji": ("a" + "\U0001f600" * 500_000).encode(),
    "binary": bytes(range(256)) * 8192,
}


@asynccontextmanager
async def limited_cpu(tab):
    """Asserts that the tab's main thread uses less than CPU_S_MAX until the result is painted."""

    async def used_s():
        await tab.session.evaluate("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
        metrics = (await tab.session.call("Performance.getMetrics"))["metrics"]
        return next(each["value"] for each in metrics if each["name"] == "ThreadTime")

    await tab.session.call("Performance.enable")
    before_s = await used_s()
    yield
    spent_s = await used_s() - before_s
    assert spent_s < CPU_S_MAX


@pytest.mark.parametrize("name", VALUES)
async def test_a_value_is_shown_and_edited(tab, variables, name):
    key = f"long-text:{name}"
    value = VALUES[name]
    added = "ff" if name == "binary" else "!"
    with closing(Connection(variables["REDIS_URL"], TlsFiles(), "the cache")) as client:
        client.execute(b"SET", key.encode(), value)
        await tab.click("#navigation a", "Cache")
        await tab.enter("pattern", key)
        async with limited_cpu(tab):
            await tab.click(".data-list td:first-child", key)
            await tab.expect_text(".value button", "Show more")
        if name != "binary":
            assert value.decode().startswith(*await tab.texts(".value pre"))
        async with limited_cpu(tab):
            await tab.click(".data-detail button", "Edit")
            await tab.expect_text("dialog[open] .parts", "Part 2 of")
        await tab.session.evaluate(f"""{{
            const area = document.querySelector("dialog[open] textarea");
            const part = document.querySelector(".parts select");
            area.value = "{added}" + area.value;
            part.selectedIndex = part.length - 1;
            part.dispatchEvent(new Event("change"));
            document.querySelector("dialog[open] textarea").value += "{added}";
        }}""")
        await tab.submit("Save")
        await tab.expect("dialog.editor")
        byte = b"\xff" if name == "binary" else b"!"
        is_saved = client.execute(b"GETDEL", key.encode()) == byte + value + byte
        assert is_saved


async def test_undo_does_not_move_text_between_parts(tab):
    await tab.session.evaluate(r"""import("./forms.js").then(({ editDialog }) => {
        window.lines = Array.from({ length: 25000 }, (_, at) => `line ${at}\n`).join("");
        const fields = [{ name: "text", rows: 2, value: lines }];
        editDialog("Edit", "Save", fields, values => { window.saved = values.text; });
        const area = () => document.querySelector("dialog[open] textarea");
        const part = document.querySelector(".parts select");
        window.replaced = area().value;
        area().select();
        document.execCommand("insertText", false, "x");
        part.selectedIndex = 1;
        part.dispatchEvent(new Event("change"));
        area().focus();
        document.execCommand("undo");
    })""")
    await tab.submit("Save")
    assert await tab.session.evaluate("saved === 'x' + lines.slice(replaced.length)")


async def test_a_text_field_is_edited_in_parts_and_its_text_is_copied_unchanged(tab):
    text = f"{ALTERNATING * 20_000}\r\n"
    async with limited_cpu(tab):
        await tab.session.evaluate(f"""import("./forms.js").then(({{ editDialog }}) => {{
            const fields = [{{ name: "text", rows: 2, value: {json.dumps(text)} }}];
            editDialog("Edit", "Save", fields, values => {{ window.saved = values.text; }});
        }})""")
        await tab.expect_text("dialog[open] .parts", "Part 2 of")
    await tab.submit("Save")
    assert await tab.session.evaluate("saved") == text
    assert await tab.session.evaluate(r"""import("./dom.js").then(({ make }) => {
        const text = "\u4e2d ".repeat(900) + "\n" + "\u4e2d".repeat(2500), shown = make("pre", {}, text);
        document.body.append(shown);
        getSelection().selectAllChildren(shown);
        return String(getSelection()) === text;
    })""")


async def test_a_list_with_many_cells_is_shown(tab):
    async with limited_cpu(tab):
        await tab.session.evaluate(f"""import("./list.js").then(({{ DataList }}) => {{
            const page = {{ signal: new AbortController().signal, element: document.body }};
            const columns = Array(100).fill(["Name", () => "{ALTERNATING * 60}"]);
            const list = new DataList(page, {{ load: () => ({{ rows: Array(50).fill(0) }}), columns }});
            document.body.prepend(list.element);
            return list.restart();
        }})""")


async def test_logs_and_traces_are_shown(blank_tab, variables):
    tab = blank_tab
    trace = "6" * 32
    text = ALTERNATING * 30_000
    values = {"plain": text, "exception.stacktrace": f"{text}\n{text}"}
    logs = [log(text[:1000], number) for number in range(199)]
    export(variables, "logs", "bilingual", *logs, log(text, 200, **values))
    export(variables, "traces", "bilingual", span(trace, 1, 0, text, 0, 9, attributes=attributes(values)))
    await open_page(tab, variables, "logs", service="none")
    async with limited_cpu(tab):
        await tab.expect_text("[name=service] option", "bilingual")
        await tab.enter("service", "bilingual")
        await tab.click(".records button.name", "")
        await tab.expect_text(".records .details", "plain")
    await open_page(tab, variables, "traces", q=trace)
    async with limited_cpu(tab):
        await tab.click("#page a", "Open trace")
        await tab.expect_text("aside dt", "plain")
