"""The searches of the telemetry pages. tests/conformance/telemetry has the tests that need three nodes."""

import time
from urllib.parse import urlencode

import urllib3

from tests.conformance.console.tab import MARKUP
from tests.conformance.telemetry.test_console_pages import attributes, log, span, start_ns

BODIES = ".records .body > bdi"
TRACES = "#page td a"
CLIENT = 3
PRODUCER = 4
CONSUMER = 5
STACK = f"""Traceback (most recent call last):
  File "/app/shop.py", line 7, in pay
    charge(card)
  File "/venv/site-packages/bank.py", line 9, in charge
    raise ValueError(card)
ValueError: {MARKUP}"""
TIME_LABELS_ARE_APART = """[...document.querySelectorAll(".ruler > :last-child > *")]
    .filter(label => label.checkVisibility({ visibilityProperty: true }))
    .map(label => { const range = new Range(); range.selectNodeContents(label); return range.getBoundingClientRect(); })
    .every((box, at, boxes) => at === 0 || boxes[at - 1].right + 4 < box.left)"""


def export(variables, signal, service, *items):
    name, field = {"traces": ("Spans", "spans"), "logs": ("Logs", "logRecords")}.get(signal, ("Metrics", "metrics"))
    resource = {"resource": {"attributes": attributes({"service.name": service})}, f"scope{name}": [{field: items}]}
    url = f"{variables['OTEL_EXPORTER_OTLP_ENDPOINT']}/v1/{signal}"
    assert urllib3.request("POST", url, json={f"resource{name}": [resource]}, timeout=60).status == 200


async def open_page(tab, variables, name, **parameters):
    await tab.visit(variables["ORRERY_CONSOLE_URL"].replace("#", f"?page=telemetry/{name}&{urlencode(parameters)}#"))


async def test_logs_are_searched_by_attribute_and_time(blank_tab, variables):
    tab = blank_tab
    failed = log("payment failed", 2, user="ada l", **{"exception.stacktrace": STACK})
    old = log("old payment", -7_200_000, user="ada l")
    export(variables, "logs", "till", old, log("a=b", 0, user="ada l"), log("payment made", 1, user="bob"), failed)
    export(variables, "logs", "till", log('{"paid":  true}', 3))
    await open_page(tab, variables, "logs", service="till")
    await tab.enter("q", '"a=b"')
    await tab.expect(BODIES, "a=b")
    await tab.enter("q", '"paid":  true')
    await tab.expect(BODIES, '{"paid":  true}')
    await tab.enter("q", "user=ada l")
    await tab.expect(BODIES, "payment failed", "a=b", "old payment")
    await tab.enter("q", 'payment user="ada l"')
    await tab.expect(BODIES, "payment failed", "old payment")
    await tab.enter("range", "3600")
    await tab.expect(BODIES, "payment failed")
    await tab.click(".records button.name", "")
    await tab.expect(".stack", STACK)
    await tab.expect(".stack .message", "Traceback (most recent call last):\n", f"ValueError: {MARKUP}")
    await tab.expect(".stack .quiet", *STACK.splitlines(keepends=True)[3:5])
    await tab.assert_clean()
    await tab.enter("until", time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(start_ns() // 10**9 - 7000)))
    await tab.reload()
    await tab.expect(BODIES, "old payment")


async def test_traces_are_searched_by_operation_and_duration(blank_tab, variables):
    tab = blank_tab
    event = {"name": "exception", "attributes": attributes({"exception.stacktrace": STACK})}
    spans = ("1" * 32, "quick", 5), ("2" * 32, "slow", 700), ("3" * 32, "medium", 70)
    export(variables, "traces", "timed", *(span(each, 1, 0, name, 0, ms, events=[event]) for each, name, ms in spans))
    await open_page(tab, variables, "traces", service="timed", range="86400")
    await tab.expect("[name=operation] option", "All", "medium", "quick", "slow")
    await tab.enter("operation", "slow")
    await tab.expect(TRACES, "slow")
    await tab.enter("operation", "")
    await tab.enter("min_ms", "5.5")
    await tab.enter("max_ms", "100")
    await tab.expect(TRACES, "medium")
    await tab.click(TRACES, "medium")
    await tab.expect("aside .stack", STACK)
    for width in (1920, 1280, 950, 500):
        await tab.visit(await tab.session.evaluate("location.href"), width)
        await tab.expect_text(".ruler", "70 ms")
        assert await tab.session.evaluate(TIME_LABELS_ARE_APART)


async def test_traces_are_paged(blank_tab, variables):
    tab = blank_tab
    names = [str(number) for number in range(210)]
    spans = [span(f"5{number:031x}", 1, 0, name, number, number + 1) for number, name in enumerate(names)]
    export(variables, "traces", "paged", *spans[:205])
    await open_page(tab, variables, "traces", service="paged", range="86400")
    await tab.expect(TRACES, *names[204:104:-1])
    export(variables, "traces", "paged", *spans[205:])
    await tab.expect(TRACES, *names[:109:-1])
    for expected in (names[109:9:-1], names[9::-1]):
        await tab.click(".pages button:enabled", "Next")
        await tab.expect(TRACES, *expected)
    await tab.reload()
    await tab.expect(TRACES, *names[9::-1])
    await tab.expect(".pages button:enabled", "Previous")
    await tab.click(".pages button", "Previous")
    await tab.expect(TRACES, *names[109:9:-1])
    await tab.enter("status", "")
    await tab.expect(TRACES, *names[:109:-1])


async def test_the_map_has_databases_and_queues(tab, variables):
    trace = "4" * 32
    queue = attributes({"messaging.system": "kafka", "messaging.destination.name": "invoices"})
    select = span(
        trace, 2, 1, "SELECT", 1, 2, kind=CLIENT, attributes=attributes({"db.system": "mysql", "db.name": "crm"})
    )
    send = span(trace, 3, 1, "send", 2, 3, kind=PRODUCER, attributes=queue)
    export(variables, "traces", "front", span(trace, 1, 0, "POST /invoice", 0, 9), select, select, send)
    process = span(trace, 4, 3, "process", 4, 5, kind=CONSUMER, attributes=queue, status={"code": 2})
    export(variables, "traces", "mailer", process)
    await open_page(tab, variables, "map", range="86400")
    await tab.expect_text(".graph .queue", "invoiceskafka")
    assert {row for row in await tab.texts("#page tbody tr") if "front" in row or "mailer" in row} == {
        "frontdatabase:mysql/crm10",
        "frontqueue:kafka/invoices10",
        "queue:kafka/invoicesmailer11",
    }
    await tab.click(".graph .database", "crm")
    await tab.expect(TRACES, "POST /invoice")


async def test_a_metric_is_charted_without_promql(tab, variables):
    points = [
        {
            "timeUnixNano": str(time.time_ns() - 10**10),
            "asInt": value,
            "attributes": attributes({"site": site, "bay": bay}),
        }
        for site, bay, value in (("north", "a", 1), ("north", '"b"', 2), ("south", "a", 4))
    ]
    export(
        variables,
        "metrics",
        "depot",
        {"name": "parcels", "description": "Waiting boxes.", "gauge": {"dataPoints": points}},
    )
    await tab.click("#navigation a", "Metrics")
    await tab.enter("find", "waiting BOXES")
    await tab.expect(".browser td", "parcels", "gauge", "Waiting boxes.")
    await tab.click(".browser a", "parcels")
    await tab.expect_text("[name=by] option", "site")
    await tab.enter("by", "site")
    await tab.expect(".legend td", '{site="north"}', "3", '{site="south"}', "4")
    await tab.enter("label", "bay")
    await tab.expect("[name=value] option", "Any", '"b"', "a")
    await tab.enter("value", '"b"')
    await tab.reload()
    await tab.expect(".legend td", '{site="north"}', "2")
    await tab.enter("expr", "sum(parcels)")
    await tab.click("#page button", "Run")
    await tab.expect(".legend td", "{}", "7")


async def test_a_metric_with_one_sample_shows_its_totals(blank_tab, variables):
    tab = blank_tab
    at = {"timeUnixNano": str(time.time_ns() - 10**10)}
    counter = {"aggregationTemporality": 2, "isMonotonic": True, "dataPoints": [at | {"asInt": 300}]}
    buckets = {"count": 4, "sum": 20, "explicitBounds": [10], "bucketCounts": [4, 0]}
    histogram = {"aggregationTemporality": 2, "dataPoints": [at | buckets]}
    export(variables, "metrics", "brief", {"name": "once", "sum": counter}, {"name": "wait", "histogram": histogram})
    for name, value in (("once_total", "300"), ("wait_bucket", "9.5")):
        await open_page(tab, variables, "metrics", find=name)
        await tab.click(".browser a", name)
        await tab.expect(".legend td:last-child", value)
        await tab.expect_text(".cumulative", "A rate needs two samples")


async def test_an_incomplete_list_of_metrics_has_a_note(tab):
    await tab.session.evaluate("""{
        const original = fetch, names = { data: ["first"], warnings: ["results truncated due to limit"] };
        fetch = async (path, options) => path.includes("__name__") ? Response.json(names) : original(path, options);
    }""")
    await tab.click("#navigation a", "Metrics")
    await tab.expect_text(".browser .status", "The list may be incomplete: results truncated due to limit.")
