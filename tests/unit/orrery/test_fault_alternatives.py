"""Rules for operations that common clients send under another name."""

import re
from pathlib import Path

import pytest

from cluster.pipeline.faults.rule import KINDS, Rule
from cluster.pipeline.request_pattern import RequestPattern
from orrery.faults.alternatives import ALTERNATIVES, describe_missed_alternatives

ROOT = Path(__file__).parents[3]
DOCUMENTS = ("*.md", "docs/**/*.md", "services/*/*.md", "examples/*/*.md", "orrery/**/*.py", "orrery/console/page/*.js")
QUOTED_RULE = re.compile(rf"""['"`]([a-z0-9]+:[^\s'"`]+ (?:{"|".join(KINDS)})(?:=[\w-]+)?)['"`]""")


@pytest.mark.parametrize("each", ALTERNATIVES, ids=lambda each: each.expected)
def test_the_suggested_pattern_misses_nothing(each):
    [sentence] = describe_missed_alternatives(RequestPattern.parse(f"{each.protocol}:{each.expected}:key"))
    assert each.sent in sentence
    suggested = RequestPattern.parse(f"{each.protocol}:{each.pattern}")
    assert suggested.matches(each.protocol, each.expected, ())
    assert describe_missed_alternatives(suggested) == []


def test_no_documented_rule_misses_a_common_client():
    files = [file for pattern in DOCUMENTS for file in ROOT.glob(pattern)]
    rules = {rule for file in files for rule in QUOTED_RULE.findall(file.read_text())}
    assert "redis:INCR*#1 drop-response" in rules
    assert [rule for rule in rules if describe_missed_alternatives(Rule.parse(rule).pattern)] == []
