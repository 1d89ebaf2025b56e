"""The Requests page, and the fault rules that it creates."""

import json
from base64 import b64encode
from urllib.parse import urlencode

import pytest
import urllib3

from cluster.deployment.variables import CONSOLE_VARIABLE
from orrery.console.request_log import BATCH_ENTRIES_MAX
from tests.conformance.console.tab import MARKUP

RESOURCES = ".data-list .resources"
OUTCOMES = ".data-list .outcome"
RULES = "#rules td:first-child"


@pytest.fixture
def send(variables):
    """A function that sends an etcd request for a key, and returns the HTTP status."""
    url = "http://" + variables["ETCDCTL_ENDPOINTS"].split(",")[0].removeprefix("http://")

    def send(key, method="put", **fields):
        body = {"key": b64encode(key.encode(errors="surrogateescape")).decode(), **fields}
        return urllib3.request("POST", f"{url}/v3/kv/{method}", json=body, timeout=60, retries=False).status

    return send


@pytest.fixture
def rules(cluster):
    """A function that returns the active rules. They are removed after the test."""
    yield lambda: json.loads(cluster.command("fault", "list", "--json"))["rules"]
    cluster.command("fault", "clear")


async def open_requests(tab, variables, **filters):
    await tab.visit(variables[CONSOLE_VARIABLE].replace("#", f"?page=console/requests&{urlencode(filters)}#"))
    await tab.expect_text(".state", "The nodes record")


async def test_requests_are_followed_filtered_paused_and_opened(blank_tab, variables, send):
    tab = blank_tab
    await open_requests(tab, variables, pattern="etcd:*:live/*", messages="true")
    await tab.expect(".data-list .status", "No matches.")
    assert [send(f"live/{MARKUP}"), send("other/a"), send("live/bad", lease="7")] == [200, 200, 404]
    await tab.expect(RESOURCES, "live/bad", f"live/{MARKUP}")
    await tab.expect(".outcome.warning", "rejected: NOT_FOUND")
    await tab.click(RESOURCES, "live/bad")
    await tab.expect_text(".data-detail dd", "requested lease not found")
    await tab.reload()
    await tab.expect_text(".data-detail dd", "requested lease not found")

    await tab.click(".toolbar button", "Pause")
    send("live/late")
    batches = await tab.session.evaluate("""import("./api.js").then(async ({ follow }) => {
        const following = new AbortController();
        let batches = 0;
        await follow("api/requests", () => ++batches === 3 && following.abort(), following.signal).catch(() => {});
        return batches;
    })""")
    assert batches >= 3
    assert "live/late" not in await tab.texts(RESOURCES)
    await tab.click(".toolbar button", "Resume")
    await tab.expect_text(RESOURCES, "live/late")

    await tab.enter("contains", "BOLD")
    await tab.expect(RESOURCES, f"live/{MARKUP}")
    await tab.assert_clean()
    await tab.click("#page label", "Summary")
    await tab.expect(".request-summary .resources", f"etcd:Put live/{MARKUP}")
    await tab.assert_clean()
    await tab.click("#page label", "Summary")
    await tab.enter("contains", "")
    await tab.click("#page label", "Only errors")
    await tab.expect(OUTCOMES, "rejected: NOT_FOUND")
    await tab.enter("pattern", "etcd:Putt")
    await tab.expect_text("#page .problem", "did you mean Put")


async def test_a_long_log_is_paged_and_searched(blank_tab, variables, send):
    tab = blank_tab
    await open_requests(tab, variables, pattern="etcd:Range:long/*")
    names = [f"long/{number:04}" for number in range(BATCH_ENTRIES_MAX + 1)]
    for name in names:
        send(name, "range", serializable=True)
    await tab.expect(RESOURCES, *names[:-51:-1])
    await tab.expect_text(".data-list .status", "Only the latest 1,000 are kept")
    await tab.click(".data-list button", "Next")
    await tab.expect(RESOURCES, *names[-51:-101:-1])
    await tab.expect_text(".state", "paused")
    await tab.enter("contains", names[0])
    await tab.expect(RESOURCES, names[0])


async def test_one_click_fails_exactly_that_resource_until_the_rule_is_removed(blank_tab, variables, send, rules):
    tab = blank_tab
    key = f"click/*[a]?\udcff\n{MARKUP} #1"
    await open_requests(tab, variables, contains="click/")
    send(key)
    await tab.click(".actions button", "Fail")
    shown = r"etcd:Put:click/[*][[]a][?]\xff[\x0a]<img[ ]src=x><b>bold</b>[ ][#]1 error"
    await tab.expect(RULES, shown)
    assert send(key) == 503
    assert [send(key.replace("*", "x")), send(key.replace("?", "x")), send(key, "range")] == [200] * 3
    assert 0 < rules()[0]["remaining_s"] <= 60
    await tab.expect_text(".data-list .injected", "injected error")
    assert await tab.texts("#rules :is(img, b)") == []
    for title in ("kv", "Cluster"):
        await tab.click("#navigation a", title)
        await tab.expect(RULES, shown)
        assert await tab.session.evaluate("""{
            const { height, bottom } = document.getElementById("rules").getBoundingClientRect();
            height > 0 && bottom <= innerHeight + 1;
        }""")
    await tab.expect_text("#events li", "$ orrery fault add 'etcd:Put:click/")
    await tab.click("#rules button", "Remove")
    await tab.expect("#rules:not([hidden])")
    assert (rules(), send(key)) == ([], 200)


async def test_another_fault_is_chosen_in_a_dialog(blank_tab, variables, send, rules):
    tab = blank_tab
    await open_requests(tab, variables, contains="chosen/")
    send("chosen/a")
    await tab.click(".actions button", "Other")
    await tab.submit("Add rule", fault="delay", delay="soon")
    await tab.expect_text("dialog[open] .problem", "delay needs a duration with a unit")
    await tab.submit("Add rule", fault="drop-response", selection="next", duration="3600")
    await tab.expect(RULES, "etcd:Put:chosen/a#1 drop-response")
    with pytest.raises(urllib3.exceptions.ProtocolError):
        send("chosen/a")
    assert send("chosen/a") == 200
    await tab.expect("#rules td:nth-child(5)", "1")
    assert rules()[0]["remaining_s"] > 3000


async def test_a_visitor_without_the_key_sees_only_that_rules_are_active(blank_tab, variables, cluster, rules):
    cluster.command("fault", "add", "etcd:Put:secret/name error")
    await blank_tab.visit(variables[CONSOLE_VARIABLE].partition("#")[0])
    await blank_tab.click("#navigation a", "Requests")
    await blank_tab.expect_text("#page .problem", "requires the console key")
    await blank_tab.expect_text("#rules .problem", "Fault rules are active")
    assert "secret/name" not in (await blank_tab.texts("body"))[0]


async def test_streams_end_when_the_user_leaves(blank_tab, variables):
    """Four visits open eight streams, and a browser has six connections per origin."""
    for number in range(4):
        await open_requests(blank_tab, variables, contains=f"visit/{number}")
    await blank_tab.session.evaluate("dispatchEvent(new Event('pagehide'))")
    await blank_tab.expect_text("body.gone h1", "Orrery")
    await blank_tab.expect(".state", "")


async def test_a_hidden_tab_stops_the_recording(blank_tab, variables, send):
    tab = blank_tab
    await open_requests(tab, variables, contains="hidden/")
    await tab.session.evaluate("""(async () => {
        const setHidden = value => {
            Object.defineProperty(document, "hidden", { value, configurable: true });
            document.dispatchEvent(new Event("visibilitychange"));
        };
        const real = setTimeout;
        await new Promise(done => {
            setTimeout = (run, delayMs) => delayMs === 600_000 ? real(() => done(run())) : real(run, delayMs);
            setHidden(true);
        });
        setTimeout = real;
        setHidden(false);
    })()""")
    await tab.expect_text(".state", "the recording stopped")
    send("hidden/a")
    await tab.expect(RESOURCES, "hidden/a")
