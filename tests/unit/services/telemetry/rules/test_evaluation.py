"""Rule evaluation against an in-memory store, including the cases of deploy/prometheus/alerts_test.yml."""

import math
from pathlib import Path

import pytest
import yaml

from cluster.replica import CommandRefused, NoLeader
from runtime.real import SystemClock
from services.telemetry.promql import Engine, parse_duration
from services.telemetry.rules import state as rules_state
from services.telemetry.rules.catalog import RuleCatalog
from services.telemetry.rules.config import RulesSection
from services.telemetry.rules.evaluation import GroupEvaluator
from services.telemetry.rules.files import RuleGroup, parse_rule_file
from services.telemetry.rules.state import NOT_EVALUATED, DeliveryProgress, RecordDelivery, RecordEvaluation, RulesState
from services.telemetry.tsdb.writer import WriteResult
from tests.unit.services.telemetry.promql.memory_source import MemorySource

ROOT = Path(__file__).resolve().parents[5]
PROMTOOL_TESTS = yaml.safe_load((ROOT / "deploy/prometheus/alerts_test.yml").read_text())
MINUTE_MS = 60_000


class WritableSource(MemorySource):
    failure = None
    writes = 0

    async def append(self, samples):
        if self.failure:
            raise self.failure
        self.writes += 1
        for labels, time_ms, value in samples:
            if time_ms not in self.samples.get(labels, ()):
                self.add(labels, [(time_ms, value)])
        return WriteResult()


class Harness:
    """Evaluates one group and applies each result to a state, as the leader does."""

    def __init__(self, series="", interval="1m"):
        self.store = WritableSource().load(interval, series)
        self.engine = Engine(self.store, SystemClock())
        self.state = RulesState()
        self.change_leader()

    def change_leader(self):
        self.evaluator = GroupEvaluator(self.engine, self.store, SystemClock(), "http://orrery.test")

    async def load(self, rules, options=""):
        (self.group,) = await parse_rule_file("f", f"groups: [{{name: g, {options} rules: [{rules}]}}]", MINUTE_MS)
        return self

    async def evaluate(self, minute, bytes_max=1 << 20):
        previous = self.state.groups.get(self.group.key, NOT_EVALUATED)
        status = await self.evaluator.evaluate(self.group, previous, int(minute * MINUTE_MS), bytes_max)
        self.command = RecordEvaluation(self.group.key, previous.time_ms, status, ("receiver",))
        self.command.apply(self.state)
        self.errors = [rule.error for rule in status.rules.values() if rule.error]
        return [alert.state for alert in self.state.alerts()]

    async def query(self, query, minute):
        samples = (await self.engine.instant(query, minute * MINUTE_MS)).value.samples
        return [(dict(labels), value) for labels, value in samples]


@pytest.mark.parametrize("case", PROMTOOL_TESTS["tests"], ids=lambda case: case["alert_rule_test"][0]["alertname"])
async def test_default_rules_pass_promtool_tests(case):
    catalog = RuleCatalog(RulesSection())
    await catalog.load()
    (group,) = await catalog.groups({})
    # A case that spans a day has sparse samples. One evaluation per sample is enough.
    step_ms = max(parse_duration(PROMTOOL_TESTS["evaluation_interval"]), parse_duration(case["interval"]))
    for check in case["alert_rule_test"]:
        name = check["alertname"]
        harness = Harness("\n".join(f"{s['series']} {s['values']}" for s in case["input_series"]), case["interval"])
        harness.group = RuleGroup("f", "g", step_ms, rules=[rule for rule in group.rules if rule.name == name])
        for time_ms in range(0, parse_duration(check["eval_time"]) + 1, step_ms):
            await harness.evaluate(time_ms / MINUTE_MS)
            assert not harness.errors
        firing = [alert for alert in harness.state.alerts() if alert.state == "firing"]
        assert [(dict(alert.labels), dict(alert.annotations)) for alert in firing] == [
            ({"alertname": name, **each["exp_labels"]}, each.get("exp_annotations", {})) for each in check["exp_alerts"]
        ]


async def test_for_and_keep_firing_for_survive_leader_changes():
    harness = await Harness("x 1 0 1 1 1 0 1 0 0 0").load("{alert: A, expr: x > 0, for: 2m, keep_firing_for: 2m}")
    states = []
    series = []
    for minute in range(10):
        harness.change_leader()
        states.append("".join(await harness.evaluate(minute)))
        series.append("".join(labels["alertstate"] for labels, _ in await harness.query("ALERTS", minute)))
    assert states == series == ["pending", "", "pending", "pending", *["firing"] * 5, ""]
    assert [(each.state, each.fired_at_ms, each.resolved_at_ms) for each in harness.state.queue] == [
        ("firing", 4 * MINUTE_MS, None),
        ("resolved", 4 * MINUTE_MS, 9 * MINUTE_MS),
    ]


async def test_long_outage_restarts_pending_alerts():
    harness = await Harness("x 1x30").load("{alert: A, expr: x, for: 2m}, {alert: B, expr: x}")
    assert await harness.evaluate(1) == await harness.evaluate(20) == ["pending", "firing"]
    assert await harness.evaluate(22) == ["firing", "firing"]


async def test_labels_and_annotations_are_expanded():
    rule = "{alert: A, expr: x, labels: {b: '{{ $labels.a }}!', a: ''}, annotations: {s: '{{ $value | humanize }}'}}"
    harness = await Harness('x{a="1"} 2000 3000').load(rule, "labels: {team: db, b: overridden},")
    await harness.evaluate(0)
    await harness.evaluate(1)
    (alert,) = harness.state.alerts()
    assert dict(alert.labels) == {"alertname": "A", "b": "1!", "team": "db"}
    assert (alert.annotations, alert.value, alert.active_at_ms) == ((("s", "3k"),), 3000, 0)


@pytest.mark.parametrize("changes_leader", [False, True])
async def test_recorded_series_end_with_stale_markers(changes_leader):
    harness = Harness('x{a="1"} 1 stale\nx{a="2"} 2 2 2')
    await harness.load("{record: y, expr: x * 2, labels: {k: v}}, {record: z, expr: sum(y)}, {alert: A, expr: z}")
    await harness.evaluate(0)
    assert await harness.query("z", 0) == [({"__name__": "z"}, 6)]
    if changes_leader:
        harness.change_leader()
    await harness.evaluate(1)
    assert await harness.query("y", 1) == [({"__name__": "y", "a": "2", "k": "v"}, 4)]
    assert await harness.query("z", 1) == [({"__name__": "z"}, 4)]
    await harness.load("")
    if changes_leader:
        harness.change_leader()
    await harness.evaluate(2)
    assert await harness.query('{__name__=~"y|z|ALERTS"}', 2) == []
    assert ([each.state for each in harness.state.queue], harness.state.groups) == (["firing", "resolved"], {})


async def test_independent_rules_share_one_write_and_inactive_alerts_write_nothing():
    harness = await Harness("x 1").load("{alert: A, expr: x > 1}")
    await harness.evaluate(0)
    assert harness.store.writes == 0
    await harness.load("{record: a:b, expr: x}, {record: c:d, expr: 0/0}", "query_offset: 1m,")
    await harness.evaluate(2)
    assert harness.store.writes == 1
    assert math.isnan((await harness.query("c:d", 1))[0][1])


@pytest.mark.parametrize(
    ("labels", "options", "bytes_max", "message"),
    [("{a: same}", "", 1000, "same labelset"), ("{}", "limit: 1,", 1000, "limit of 1"), ("{}", "", 200, "size limit")],
)
async def test_failed_rule_keeps_its_alerts(labels, options, bytes_max, message):
    harness = await Harness('x{a="1"} 1 1\nx{a="2"} _ 1').load(f"{{alert: A, expr: x, labels: {labels}}}", options)
    assert await harness.evaluate(0, bytes_max) == await harness.evaluate(1, bytes_max) == ["firing"]
    assert message in harness.errors[0]
    assert len(harness.state.queue) == 1


async def test_alerts_fire_when_samples_cannot_be_stored():
    harness = await Harness("x 1").load("{alert: A, expr: x}")
    harness.store.failure = NoLeader("no leader")
    assert await harness.evaluate(0) == ["firing"]
    assert harness.errors == ["cannot store samples: no leader"]


async def test_evaluation_based_on_an_old_status_is_rejected():
    harness = await Harness("x 1 1").load("{alert: A, expr: x}")
    await harness.evaluate(1)
    with pytest.raises(CommandRefused, match="Superseded"):
        harness.command.apply(harness.state)
    assert len(harness.state.queue) == 1


async def test_full_queue_drops_the_oldest_notifications(monkeypatch):
    monkeypatch.setattr(rules_state, "QUEUE_BYTES_MAX", 500)
    harness = await Harness("x" + " 1 0" * 5).load("{alert: A, expr: x > 0}")
    for minute in range(10):
        await harness.evaluate(minute)
    state = harness.state
    assert (len(state.queue), state.dropped, state.queue[-1].resolved_at_ms) == (3, 7, 9 * MINUTE_MS)
    RecordDelivery("receiver", DeliveryProgress(10)).apply(state)
    RecordDelivery("receiver", DeliveryProgress(8)).apply(state)
    assert (state.queue, state.queue_bytes, state.dropped, state.deliveries["receiver"].position) == ([], 0, 7, 10)


async def test_templates_query_at_the_evaluation_time_and_share_results():
    annotations = """{a: '{{ query "sum(x)" | first | value }} {{ $externalURL }}', b: '{{ query "x[1m]" }}'}"""
    harness = await Harness('x{i="1"} 1 2\nx{i="2"} 1 5').load(f"{{alert: A, expr: x, annotations: {annotations}}}")
    assert await harness.evaluate(1) == ["firing", "firing"]
    for alert in harness.state.alerts():
        assert dict(alert.annotations)["a"] == "7 http://orrery.test"
        assert "must return a scalar or at most" in dict(alert.annotations)["b"]


async def test_rules_record_and_alert_on_native_histograms():
    rules = "{record: total, expr: sum(h)}, {alert: A, expr: total}"
    harness = await Harness('h{i="1"} {{count:1 buckets:[1]}}\nh{i="2"} {{count:2 buckets:[0 2]}}').load(rules)
    await harness.evaluate(0)
    assert await harness.query("histogram_quantile(1, total)", 0) == [({}, 2)]
    assert [alert.value for alert in harness.state.alerts()] == [3]


async def evaluate_annotation(template, alerts):
    harness = Harness("\n".join(f'x{{n="{number}"}} 1' for number in range(alerts)))
    await harness.load(f"{{alert: A, expr: x, annotations: {{a: '{template}'}}}}")
    return len(await harness.evaluate(0)), harness.errors


@pytest.mark.parametrize(
    "template",
    [
        "{{ range 5000 }}{{ end }}",
        "{{ range 20 }}{{ $_ := print (query `x`) }}{{ end }}",
        "{{ range 20 }}{{ $_ := title `" + "a " * 3000 + "` }}{{ end }}",
        "{{ range 20 }}{{ $_ := match `a{900}b` `" + "a" * 900 + "` }}{{ end }}",
        "{{ $all := 0 }}{{ range 20 }}{{ $all = args $all (query `x`) }}{{ end }}",
    ],
    ids=["loop", "collection", "text", "pattern", "retained results"],
)
async def test_the_templates_of_a_rule_share_a_budget(monkeypatch, template):
    monkeypatch.setattr("services.telemetry.rules.templates.RULE_STEPS_MAX", 100_000, raising=False)
    assert await evaluate_annotation(template, 1) == (1, [])
    alerts, errors = await evaluate_annotation(template, 50)
    assert (alerts, ["templates of the rule take more than" in each for each in errors]) == (0, [True])


@pytest.mark.slow
async def test_ordinary_templates_fit_the_budget_with_the_most_alerts():
    template = '{{ $labels }} {{ reReplaceAll ":.*" "" $labels.n }} {{ query "x" | first | value | humanize }}'
    assert await evaluate_annotation(template * 5, 1000) == (1000, [])
    assert await evaluate_annotation('{{ query "x" | sortByLabel "n" | first | value }}', 1000) == (1000, [])
