"""The overview and the navigation bar, with all services on a small screen."""

import json

import pytest
import urllib3

from cluster.deployment.catalog import SERVICES
from cluster.deployment.variables import CONSOLE_VARIABLE
from orrery.console.pages import pages_by_service
from orrery.supervision.layout import node_names

WIDTH = 1280
HEIGHT = 720
FIND_LAYOUT_PROBLEMS = """{
    const boxes = selector => [...document.querySelectorAll(selector)].filter(each => each.checkVisibility())
        .map(each => ({ name: each.closest("[aria-label]")?.ariaLabel + " " + each.textContent, each,
                        box: each.getBoundingClientRect() })).filter(({ box }) => box.width);
    const parts = boxes(`#sky .service > text, #sky .node .lead, #sky .application rect, h1, #navigation a, #status > *,
        button.service b, .figures > *, #faults > *, #panel > h2, #panel .links a, .plots .now, #events h2, #rules`);
    const overlaps = (one, other) => Math.min(one.right, other.right) - Math.max(one.left, other.left) > 1
        && Math.min(one.bottom, other.bottom) - Math.max(one.top, other.top) > 1;
    const isInside = (box, outer) => box.left >= outer.left - 1 && box.right <= outer.right + 1
        && box.top >= outer.top - 1 && box.bottom <= outer.bottom + 1;
    const screen = new DOMRect(0, 0, innerWidth, innerHeight), root = document.documentElement;
    [
        ...parts.flatMap((one, at) => parts.slice(0, at).filter(other => overlaps(one.box, other.box))
            .map(other => `${one.name} overlaps ${other.name}`)),
        ...parts.filter(({ each, box }) => !isInside(box, screen)
            || !isInside(box, each.closest("#sky, button.service")?.getBoundingClientRect() ?? screen)
            || (each.matches("b") && each.scrollWidth > each.clientWidth)).map(({ name }) => `${name} is cut`),
        ...root.scrollHeight > innerHeight || root.scrollWidth > innerWidth ? ["the page scrolls"] : [],
    ];
}"""
REPLACE_RESPONSES = """(responses => {
    const real = fetch;
    fetch = async (path, options) => path in responses
        ? new Response(new ReadableStream({ start(stream) {
            stream.enqueue(new TextEncoder().encode(responses[path]));
            if (path !== "api/pictures") stream.close();
        } }))
        : real(path, options);
})"""


@pytest.fixture
def picture(variables):
    return urllib3.request("GET", f"{variables[CONSOLE_VARIABLE].partition('#')[0]}api/picture", timeout=60).json()


@pytest.fixture
async def overview(blank_tab, variables):
    await blank_tab.visit(variables[CONSOLE_VARIABLE], WIDTH, HEIGHT)
    await blank_tab.expect_text("#navigation a", "kv")
    await blank_tab.expect_text("button.service b", "kv")
    return blank_tab


async def test_each_service_names_its_protocols(overview):
    assert all(spec.protocols for spec in SERVICES.values())
    await overview.expect_text("#sky .told", "DynamoDB")
    await overview.click("#sky .told", "Kafka")
    await overview.expect("#panel > h2", "broker Kafka, SQS")


async def test_no_labels_overlap_in_the_small_profile(overview, cluster):
    services = {row["service"] for row in cluster.status()}
    assert set(await overview.texts("#sky .name")) == set(await overview.texts("button.service b")) == services
    assert await overview.session.evaluate(FIND_LAYOUT_PROBLEMS) == []


@pytest.mark.parametrize("service_count", [7, len(SERVICES)])
async def test_no_labels_overlap_in_the_default_profile(blank_tab, variables, picture, service_count):
    """Uses the snapshot of a cluster with faults and traffic, because that cluster would need dozens of processes."""
    url = variables[CONSOLE_VARIABLE]
    services = list(SERVICES)[:service_count]
    nodes = [(service, node) for service in services for node in node_names(service, "standard")]
    picture |= {
        "processes": [
            picture["processes"][0] | {"service": service, "node": node, "pid": pid}
            for pid, (service, node) in enumerate(nodes, 1)
        ],
        "links": [],
        "protocols": {service: SERVICES[service].protocols for service in services},
        "lacks": {},
        "degraded": {service: {"available": 2, "expected": 3, "message": ""} for service in services},
        "applications": [{"name": f"application-{number}", "instances": 1, "passing": 1} for number in range(3)],
        "has_fault_rules": True,
    }
    picture["moment"] |= {"requests": dict.fromkeys(services, 12_345), "errors": dict.fromkeys(services, 123)}
    titles = ["kv", "Consul", "Cache", "Topics", "Queues", "Objects", "Documents", "Search", "Tables", "Postgres"]
    titles += ["Mail", "SNS", "Schedules", "Traces", "Service map", "Logs", "Metrics", "Alerts"]
    rule = {"rule": "redis:SET error", "probability": 1, "matches": 0, "hits": 0, "remaining_s": None}
    responses = {
        "api/pictures": f"event: picture\ndata: {json.dumps(picture)}\n\n",
        "api/pages": json.dumps({services[0]: {f"page{number}": title for number, title in enumerate(titles)}}),
        "api/fault-rules": json.dumps([rule | {"id": str(number)} for number in range(9)]),
    }
    script = f"{REPLACE_RESPONSES}({json.dumps(responses)})"
    await blank_tab.session.call("Page.addScriptToEvaluateOnNewDocument", source=script)
    await blank_tab.visit(url, WIDTH, HEIGHT)
    await blank_tab.expect("#navigation a", "Cluster", "Requests", "Snapshots", *titles)
    await blank_tab.expect_text("#rules td", "redis:SET")
    evaluate = blank_tab.session.evaluate
    await evaluate("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
    assert await evaluate(FIND_LAYOUT_PROBLEMS) == []
    assert await evaluate("new Set([...document.querySelectorAll('#navigation a')].map(a => a.offsetTop)).size") == 1
    await blank_tab.click("#faults button", "Kill")
    await blank_tab.expect_text("dialog[open] h2", "Kill")
    assert await blank_tab.texts("dialog[open] .problem") == []


async def test_the_navigation_does_not_wait_for_a_snapshot(blank_tab, variables):
    script = f"{REPLACE_RESPONSES}({json.dumps({'api/pictures': ''})})"
    await blank_tab.session.call("Page.addScriptToEvaluateOnNewDocument", source=script)
    await blank_tab.visit(variables[CONSOLE_VARIABLE])
    await blank_tab.expect_text("#navigation a", "Topics")
    assert await blank_tab.texts("#verdict") == ["Connecting…"]
    assert await blank_tab.texts("#faults > button:not([hidden])") == []


@pytest.mark.parametrize("is_visible", [False, True])
async def test_many_tabs_do_not_exhaust_the_connections(blank_tab, variables, is_visible):
    page = "kv/keys" if is_visible else "console/requests"
    for _ in range(6):
        await blank_tab.session.open_tab(is_window=is_visible)
        await blank_tab.visit(variables[CONSOLE_VARIABLE].replace("#", f"?page={page}#"))
        await blank_tab.expect_text("#verdict", "nodes are healthy")
        await blank_tab.expect_text(".data-list[aria-busy=false] .status", ".")
    for _ in range(2):  # The status is updated with each snapshot.
        await blank_tab.session.evaluate("document.getElementById('verdict').textContent = ''")
        await blank_tab.expect_text("#verdict", "nodes are healthy")


async def test_the_key_is_accepted_in_a_tab_that_already_shows_the_console(blank_tab, variables):
    url, _, key = variables[CONSOLE_VARIABLE].partition("#")
    await blank_tab.visit(url)
    await blank_tab.expect_text("#verdict", "nodes are healthy")
    await blank_tab.visit(f"{url}#{key}")
    assert await blank_tab.session.evaluate("localStorage.getItem('orrery-key')") == key


async def test_the_sidebar_links_to_the_pages_of_its_service(overview, cluster):
    services = {row["service"] for row in cluster.status()}
    for service in sorted(services & pages_by_service().keys()):
        await overview.click("button.service b", service)
        await overview.expect("#panel .links a", *pages_by_service()[service].titles.values())
    await overview.click("button.service b", "kv")
    await overview.click("#panel .links a", "kv")
    await overview.expect("#navigation [aria-current=true]", "kv")
    await overview.expect_text("#page button", "New key")


async def test_the_small_profile_warns_that_all_services_stop(overview):
    for command, warning in (("Kill", "stop"), ("Stop", "stop"), ("Pause", "hang")):
        await overview.click("#faults > button", command)
        await overview.expect_text("dialog[open] .problem", f"All services will {warning}")
        await overview.press("Escape")
        await overview.expect("dialog[open]")
    await overview.click("#faults > button", "Partition")
    await overview.expect_text("dialog[open] h2", "Partition")
    assert await overview.texts("dialog[open] .problem") == []


async def test_stopped_nodes_do_not_count_as_sharing_a_process(blank_tab, variables, picture):
    picture["processes"] = [each | {"pid": None, "state": "killed"} for each in picture["processes"]]
    responses = {"api/pictures": f"event: picture\ndata: {json.dumps(picture)}\n\n"}
    script = f"{REPLACE_RESPONSES}({json.dumps(responses)})"
    await blank_tab.session.call("Page.addScriptToEvaluateOnNewDocument", source=script)
    await blank_tab.visit(variables[CONSOLE_VARIABLE])
    await blank_tab.expect_text("#verdict", "No process is running")
    await blank_tab.click("#faults > button", "Stop")
    await blank_tab.expect_text("dialog[open] h2", "Stop")
    assert await blank_tab.texts("dialog[open] .problem") == []
