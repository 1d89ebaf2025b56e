"""Rule files: validation, error positions and YAML limits."""

import random
import textwrap
from contextlib import suppress

import pytest

from runtime.config import ConfigError
from services.telemetry.rules.catalog import RuleCatalog
from services.telemetry.rules.config import RulesSection
from services.telemetry.rules.files import RuleFileError, parse_rule_file

HEAD = "groups:\n- name: g\n  rules:\n"
ALERT = HEAD + "  - alert: A\n    expr: up\n"
VALID = """
groups:
- name: g
  interval: 1m30s
  rules:
  - &base
    alert: A
    expr: |
      up == 0
    for: 5m
    labels: {page: no, priority: 1}
    annotations: {summary: '{{ $labels.node }} has {{ printf "%.1f" $value }}'}
  - <<: *base
    for: 1h
  - {record: "job:up:sum", expr: sum by (job) (up)}
"""
ALIAS_BOMB = "a0: &a0 [x, x]\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(60))


async def test_anchors_merge_keys_and_plain_scalars():
    (group,) = await parse_rule_file("f.yml", VALID, 15_000)
    first, second, _ = group.rules
    assert (group.interval_ms, first.query, first.for_ms, second.for_ms) == (90_000, "up == 0", 300_000, 3_600_000)
    assert {name: each.source for name, each in second.labels.items()} == {"page": "no", "priority": "1"}
    assert first.key != second.key
    assert await parse_rule_file("f.yml", "# no rules\n", 15_000) == []


@pytest.mark.parametrize(
    ("text", "line", "message"),
    [
        ("[]", 1, "the file must be a mapping"),
        ("groups:\n- name: g\n- name: g\n", 3, "duplicate group name"),
        ("groups:\n- rules: []\n", 2, "name must have"),
        ("groups:\n- name: g\n  interval: 1ms\n", 3, "at least 1s"),
        ("groups:\n- name: g\n  limit: -1\n", 3, "limit must be"),
        (HEAD + "  - alert: A\n", 4, '"expr" is required'),
        (HEAD + "  - alert: A\n    expr: sum(\n", 5, "parse error"),
        (HEAD + "  - alert: A\n    expr: up[1m]\n", 5, "instant vector"),
        (HEAD + "  - record: a{b}\n    expr: up\n", 4, "not a valid metric name"),
        (HEAD + "  - record: a\n    expr: up\n    for: 1m\n", 6, 'unknown field "for" in a recording rule'),
        (ALERT + "    record: a\n", 4, "exactly one"),
        (ALERT + "    for: 5\n", 6, "not a valid duration"),
        (ALERT + "    expr: up\n", 6, "duplicate key"),
        (ALERT + "    labels: {__name__: x}\n", 6, "invalid name"),
        (ALERT + "    annotations:\n      a: b\n      c: '{{ qeury \"up\" }}'\n", 8, '"qeury" is not a function'),
        ("kind: ConfigMap\n", 1, "kind must be PrometheusRule"),
        ("kind: PrometheusRule\n", 1, '"spec" is required'),
        ("kind: PrometheusRule\nspec:\n  group: []\n", 3, "unknown field"),
        (ALERT + "    for: [\n", 7, "invalid YAML"),
        (ALERT + "---\na: b\n", 7, "more than one"),
        ("a: \0", 1, "control character"),
        ("a: é\nb: \x1b", 2, "control character"),
        ("groups: &a [*a]", 1, "enclosing anchor"),
        pytest.param("[" * 100_000, 1, "nested more than", id="depth"),
        pytest.param("#" * 300_000, 1, "larger than", id="size"),
        pytest.param(ALIAS_BOMB, 13, "aliases are expanded", id="alias bomb"),
        pytest.param(f"[&a {'x' * 100_000}{', *a' * 20}]", 1, "aliases are expanded", id="long aliases"),
        pytest.param(HEAD + "  - {alert: A, expr: up}\n" * 1001, 1004, "more than 1000 rules", id="rules"),
    ],
)
async def test_errors_name_the_file_and_line(text, line, message):
    with pytest.raises(RuleFileError) as raised:
        await parse_rule_file("f.yml", text, 15_000)
    assert str(raised.value).startswith(f"f.yml:{line}: ")
    assert message in str(raised.value)


async def test_mutated_files_raise_only_rule_file_errors():
    generator = random.Random(1)
    pieces = [*"[]{}:-&*!|>'\"#%?\n\t \0é", "<<", "*base", "{{", "}}", '"\\ud800"', "!!python/none ", "---\n"]
    accepted = 0
    for _ in range(1500):
        text = VALID
        for _ in range(generator.randint(1, 3)):
            at = generator.randrange(len(text))
            text = text[:at] + generator.choice(pieces) + text[at + generator.randrange(4) :]
        with suppress(RuleFileError):
            await parse_rule_file("f.yml", text, 15_000)
            accepted += 1
    assert 0 < accepted < 1500


async def test_configured_files(tmp_path):
    path = tmp_path / "rules.yml"
    config = RulesSection(default_rules=False, files=(str(path),))
    with pytest.raises(ConfigError, match="cannot read"):
        await RuleCatalog(config).load()
    path.write_text(ALERT + "    fro: 1m\n")
    with pytest.raises(ConfigError, match=r"rules\.yml:6: unknown field"):
        await RuleCatalog(config).load()
    path.write_text(ALERT)
    catalog = RuleCatalog(config)
    await catalog.load()
    groups = await catalog.groups({"a.yml": ALERT, "invalid.yml": "["})
    assert [group.file for group in groups] == [str(path), "api:a.yml"]


async def test_a_prometheus_rule_resource_has_the_groups_of_its_spec():
    head = "apiVersion: monitoring.coreos.com/v1\nkind: PrometheusRule\nmetadata: {name: a}\nspec:\n"
    resource = head + textwrap.indent(ALERT, "  ")
    groups = await parse_rule_file("f", resource, 1000)
    assert [len(group.rules) for group in groups] == [1]
