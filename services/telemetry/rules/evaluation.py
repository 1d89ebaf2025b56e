"""Evaluates a rule group: computes its alerts, and writes recorded series, `ALERTS` series and stale markers."""

import asyncio
import logging
import struct
from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

from msgspec.structs import replace

from cluster.replica import CommandRefused, ReplicaError
from runtime import Clock
from services.telemetry.histogram import Histogram
from services.telemetry.promql import Engine, QueryError, Sample, Scalar, Vector
from services.telemetry.rules.files import AlertingRule, RecordingRule, RuleGroup
from services.telemetry.rules.state import Alert, RuleGroupStatus, RuleStatus
from services.telemetry.rules.templates import Environment, TemplatesTooExpensive, sample_value
from services.telemetry.series import NAME_LABEL, STALE_BITS, Labels, Matcher, SeriesSource

RULE_ALERTS_MAX = 1000
RULE_SERIES_MAX = 20_000
ALERT_BYTES_MAX = 32 * 1024
TEMPLATE_SAMPLES_MAX = 100_000
"""Maximum total size of the results of the queries in a rule's templates. Each query counts as at least 100."""
OUTAGE_MS = 300_000
"""The gap in milliseconds between rule evaluations above which pending alerts restart their `for` timer."""
ERROR_CHARACTERS_MAX = 512
ALERTS_METRIC = "ALERTS"

_STALE: float = struct.unpack("<d", struct.pack("<q", STALE_BITS))[0]
_log = logging.getLogger(__name__)


class AppendResult(Protocol):
    """The result of writing a rule's samples to the time-series store."""

    @property
    def message(self) -> str:
        """The reason that samples were rejected, or an empty string."""


class RuleStore(SeriesSource, Protocol):
    """The subset of the time-series store's interface that rule evaluation uses."""

    async def append(self, samples: Iterable[tuple[Labels, int, float | Histogram]]) -> AppendResult:
        """Writes samples durably. Raises ReplicaError."""

    async def read_barrier(self) -> list[str]:
        """Waits until the local replica has all acknowledged writes. Returns warnings if it cannot confirm that."""


class _RuleFailed(Exception):
    """A rule's result is invalid or too large."""


class _TemplateQueries:
    """Runs the queries in the templates of one rule evaluation. Each runs once, and all share one timeout."""

    def __init__(self, engine: Engine, clock: Clock, time_ms: int) -> None:
        self._engine = engine
        self._clock = clock
        self._time_ms = time_ms
        self._deadline_s = clock.monotonic_s() + engine.limits.timeout_s
        self._results: dict[str, Sequence[Sample] | str] = {}
        """The result or the error message of each query."""
        self._result_samples = 0

    async def run(self, query: str) -> Sequence[Sample]:
        """Returns the result of an instant query. Raises ValueError."""
        if query not in self._results:
            if self._result_samples >= TEMPLATE_SAMPLES_MAX:
                raise ValueError("the templates of the rule run too many queries")
            self._results[query] = await self._evaluate(query)
            self._result_samples += max(100, len(self._results[query]))
        result = self._results[query]
        if isinstance(result, str):
            raise ValueError(result)
        return result

    async def _evaluate(self, query: str) -> Sequence[Sample] | str:
        try:
            timeout_s = self._deadline_s - self._clock.monotonic_s()
            result = await self._engine.instant(query, self._time_ms, timeout_s=timeout_s)
        except QueryError as error:
            return error.message[:ERROR_CHARACTERS_MAX]
        value = result.value
        if isinstance(value, Scalar):
            return [Sample((), value.value)]
        if not isinstance(value, Vector) or len(value.samples) > RULE_ALERTS_MAX:
            return (
                f"a query in a template must return a scalar or at most {RULE_ALERTS_MAX} series of an instant vector"
            )
        return [Sample(sample.labels, sample_value(sample)) for sample in value.samples]


class GroupEvaluator:
    """Runs the successive evaluations of one rule group, one at a time."""

    def __init__(self, engine: Engine, store: RuleStore, clock: Clock, external_url: str) -> None:
        self._external_url = external_url
        self._engine = engine
        self._store = store
        self._clock = clock
        self._recorded: dict[str, set[Labels]] = {}
        """The series of each recorded metric name that have no stale marker yet."""
        self._is_recovered = False
        """Whether `_recorded` includes the series that the previous leader recorded."""
        self._unwritten: dict[Labels, float | Histogram] = {}
        """The samples that the next `_flush` writes."""
        self._writers: dict[str, str] = {}
        """The metric name of each rule that has unwritten samples, by rule key."""

    async def evaluate(
        self, group: RuleGroup, previous: RuleGroupStatus, time_ms: int, alert_bytes_max: int
    ) -> RuleGroupStatus:
        """Returns the group's new status. A failed query or write becomes the error of its rule."""
        if not self._is_recovered:
            await self._recover_recorded_series(previous)
        sample_time_ms = time_ms - group.query_offset_ms
        after_outage = time_ms - previous.time_ms > group.interval_ms + OUTAGE_MS
        last_rule_by_metric = {rule.name: rule for rule in group.rules if isinstance(rule, RecordingRule)}
        recorded: dict[str, set[Labels]] = {name: set() for name in last_rule_by_metric}
        statuses: dict[str, RuleStatus] = {}
        alert_bytes = 0
        for rule in group.rules:
            if rule.key in previous.rules:
                alert_bytes += _alert_size_bytes(previous.rules[rule.key].alerts)
        for rule in group.rules:
            # Samples share one write, unless a later rule may read them.
            may_read_unwritten = NAME_LABEL in rule.query or any(name in rule.query for name in self._writers.values())
            if may_read_unwritten:
                await self._flush(sample_time_ms, statuses)
            started_s = self._clock.monotonic_s()
            alerts = previous.rules.get(rule.key, RuleStatus()).alerts
            error = ""
            try:
                samples = await self._query(group, rule, sample_time_ms)
                if isinstance(rule, RecordingRule):
                    recorded[rule.name].update(self._write_recorded_series(rule, samples))
                else:
                    continued = [alert for alert in alerts if alert.state == "firing" or not after_outage]
                    other_bytes = alert_bytes - _alert_size_bytes(alerts)
                    query = _TemplateQueries(self._engine, self._clock, sample_time_ms).run
                    environment = Environment(query, time_ms, self._external_url)
                    bytes_max = alert_bytes_max - other_bytes
                    updated = await _compute_active_alerts(rule, samples, continued, environment, bytes_max)
                    self._write_alerts(rule.key, alerts, updated)
                    alert_bytes = other_bytes + _alert_size_bytes(updated)
                    alerts = updated
            except Exception as failure:  # noqa: BLE001 - a replicated rule must not crash each leader in turn
                if not isinstance(failure, QueryError | TemplatesTooExpensive | _RuleFailed):
                    _log.exception("rule evaluation failed", extra={"file": group.file, "rule": rule.name})
                message = str(failure) or type(failure).__name__
                error = message[:ERROR_CHARACTERS_MAX]
            metric = rule.name if isinstance(rule, RecordingRule) else ""
            statuses[rule.key] = RuleStatus(alerts, metric, error, self._clock.monotonic_s() - started_s)
            if metric:
                earlier_series = self._recorded.get(metric, set())
                if error:  # A failed rule does not make the series of its metric stale.
                    recorded[metric] |= earlier_series
                if last_rule_by_metric[metric] is rule:  # Several rules can record the same metric.
                    self._mark_stale(earlier_series - recorded[metric])
        self._mark_removed_rules_stale(previous, statuses, recorded)
        self._recorded = recorded
        await self._flush(sample_time_ms, statuses)
        return RuleGroupStatus(time_ms, sample_time_ms, statuses, alert_bytes)

    def _mark_removed_rules_stale(
        self, previous: RuleGroupStatus, statuses: Mapping[str, RuleStatus], recorded: Mapping[str, set[Labels]]
    ) -> None:
        """Marks the recorded series and the alerts of the rules that are no longer in the group as stale."""
        for name in sorted(self._recorded.keys() - recorded.keys()):
            self._mark_stale(self._recorded[name])
        for key, status in previous.rules.items():
            if key not in statuses:
                self._mark_stale(map(_alert_series, status.alerts))

    async def _recover_recorded_series(self, previous: RuleGroupStatus) -> None:
        """Finds the series that the previous leader recorded, by the time of their samples."""
        metrics = [status.record for status in previous.rules.values() if status.record]
        for name in dict.fromkeys(metrics):
            series = self._recorded.setdefault(name, set())
            time_ms = previous.sample_time_ms
            async for block in self._store.select([Matcher(NAME_LABEL, "=", name)], time_ms, time_ms):
                rows = zip(block.labels, block.offsets[:-1], block.offsets[1:], strict=True)
                series.update(labels for labels, start, end in rows if start < end)
        self._is_recovered = True

    async def _query(self, group: RuleGroup, rule: RecordingRule | AlertingRule, time_ms: int) -> list[Sample]:
        result = await self._engine.instant(rule.expression, time_ms)
        value = result.value
        assert isinstance(value, Scalar | Vector)
        samples = [Sample((), value.value)] if isinstance(value, Scalar) else value.samples
        limit = RULE_SERIES_MAX if isinstance(rule, RecordingRule) else RULE_ALERTS_MAX
        if group.limit:
            limit = min(limit, group.limit)
        if len(samples) > limit:
            raise _RuleFailed(f"the query returned {len(samples)} series, which exceeds the limit of {limit}")
        return samples

    def _write_recorded_series(self, rule: RecordingRule, samples: list[Sample]) -> Iterable[Labels]:
        overrides = {**rule.labels, NAME_LABEL: rule.name}
        values = {_sorted_labels(dict(labels) | overrides): value for labels, value in samples}
        if len(values) < len(samples):
            raise _RuleFailed("vector contains metrics with the same labelset after applying rule labels")
        self._unwritten.update(values)
        self._writers[rule.key] = rule.name
        return values

    def _write_alerts(self, key: str, before: tuple[Alert, ...], after: tuple[Alert, ...]) -> None:
        if before or after:
            self._mark_stale(map(_alert_series, before))
            self._unwritten.update(dict.fromkeys(map(_alert_series, after), 1.0))
            self._writers[key] = ALERTS_METRIC

    def _mark_stale(self, series: Iterable[Labels]) -> None:
        for labels in sorted(series):
            self._unwritten.setdefault(labels, _STALE)

    async def _flush(self, time_ms: int, statuses: dict[str, RuleStatus]) -> None:
        """Writes the buffered samples. A failure does not stop alerts, which must also fire when the disks are full."""
        samples = [(labels, time_ms, value) for labels, value in self._unwritten.items()]
        writers = self._writers
        self._writers = {}
        self._unwritten = {}
        if not samples:
            return
        try:
            result = await self._store.append(samples)
            reason = result.message
        except (ReplicaError, CommandRefused) as error:
            reason = str(error) or type(error).__name__
        if reason:
            for key in writers:
                statuses[key] = replace(statuses[key], error=f"cannot store samples: {reason}"[:ERROR_CHARACTERS_MAX])


async def _compute_active_alerts(
    rule: AlertingRule, samples: list[Sample], previous: list[Alert], environment: Environment, bytes_max: int
) -> tuple[Alert, ...]:
    """Returns the pending and firing alerts after an evaluation. Raises _RuleFailed and TemplatesTooExpensive."""
    previous_by_labels = {alert.labels: alert for alert in previous}
    alerts: dict[Labels, Alert] = {}
    size_bytes = 0
    time_ms = environment.time_ms
    for sample in samples:
        await asyncio.sleep(0)
        source = dict(sample.labels)
        expanded = {name: await template.expand(sample, environment) for name, template in rule.labels.items()}
        # The empty value removes the metric name.
        labels = _sorted_labels(source | {NAME_LABEL: ""} | expanded | {"alertname": rule.name})
        if labels in alerts:
            raise _RuleFailed("vector contains metrics with the same labelset after applying alert labels")
        annotations = _sorted_labels(
            {name: await template.expand(sample, environment) for name, template in rule.annotations.items()}
        )
        old = previous_by_labels.pop(labels, None) or Alert(labels, (), 0.0, time_ms)
        is_due = old.state == "pending" and time_ms - old.active_at_ms >= rule.for_ms
        fired_at_ms = time_ms if is_due else old.fired_at_ms
        alert = Alert(labels, annotations, sample_value(sample), old.active_at_ms, fired_at_ms)
        if alert.size_bytes > ALERT_BYTES_MAX:
            raise _RuleFailed(f"the labels and annotations of an alert exceed {ALERT_BYTES_MAX} bytes")
        alerts[labels] = alert
        size_bytes += alert.size_bytes
        if size_bytes > bytes_max:
            break
    # The remaining alerts are not in the query's result. A firing one stays for `keep_firing_for`.
    for labels, old in previous_by_labels.items():
        since_ms = time_ms if old.keep_firing_since_ms is None else old.keep_firing_since_ms
        absent_ms = max(0, time_ms - since_ms)
        if old.state == "firing" and absent_ms < rule.keep_firing_for_ms:
            alerts[labels] = replace(old, keep_firing_since_ms=since_ms)
            size_bytes += old.size_bytes
    if alerts and size_bytes > bytes_max:
        raise _RuleFailed("the active alerts exceed the size limit; aggregate the query or shorten the annotations")
    return tuple(alerts[labels] for labels in sorted(alerts))


def _sorted_labels(labels: Mapping[str, str]) -> Labels:
    """Returns the labels with non-empty values, sorted by name."""
    return tuple(sorted((name, value) for name, value in labels.items() if value))


def _alert_series(alert: Alert) -> Labels:
    return _sorted_labels({**dict(alert.labels), NAME_LABEL: ALERTS_METRIC, "alertstate": alert.state})


def _alert_size_bytes(alerts: Iterable[Alert]) -> int:
    return sum(alert.size_bytes for alert in alerts)
