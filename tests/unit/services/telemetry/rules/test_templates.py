"""Templates give the same text as Prometheus's, and are within limits."""

import json
import random
import shutil
import subprocess

import pytest

from services.telemetry.promql import Sample
from services.telemetry.rules.templates import Environment, Template

LABELS = {"node": "kv-1", "size": "2048"}
VALUES = (0.0, 1.0, -1.5, 0.1234567, 0.00001234, 59.99, 3725.0, 123456.0, 1e6, 1234567.0, 1435065584.128, -90061.0)
OTHER = [Sample((("__name__", "y"), ("host", host)), value) for host, value in (("b.example:80", 2.0), ("a:81", 1.0))]
TEXTS = {
    "{{ $value }} {{.Value}} {{ $labels.node }}{{ $labels.missing }} {{ .Labels.node | toUpper }} {{ $labels }}": (
        "1.234567e+06 1.234567e+06 kv-1 KV-1 map[node:kv-1 size:2048]"
    ),
    "{{ humanize $value }} {{ $value | humanize1024 }} {{ $labels.size | humanize1024 }}": "1.235M 1.177Mi 2ki",
    "{{ humanizeDuration $value }} {{ humanizePercentage $value }} {{ humanizeTimestamp $value }}": (
        "14d 6h 56m 7s 1.235e+08% 1970-01-15 06:56:07 +0000 UTC"
    ),
    '{{ $value | printf "%.2f%%" }} {{ printf "%8.3g|%-6s|%q|%v|%+e" $value $labels.node "}}" $value $value }}': (
        '1234567.00% 1.23e+06|kv-1  |"}}"|1.234567e+06|+1.234567e+06'
    ),
    'a {{- /* comment */ -}} b {{- index $labels "node" -}} c {{ printf `%s/%g` (humanize $value) $value }}': (
        "abkv-1c 1.235M/1.234567e+06"
    ),
    "a {{ with $labels.zone -}} in {{ . }} {{- else -}} none {{- end }} {{ with .Labels }}{{ .node }}{{ end }}": (
        "a none kv-1"
    ),
    '{{ if gt $value 1e7 }}a{{ else if and $value (eq $labels.node "x" "kv-1") }}b{{ else }}c{{ end }}': "b",
    '{{ query "y" | sortByLabel "host" | first | value }} {{ (index (query "y == 2") 0).Labels.host }}': (
        "1 b.example:80"
    ),
    '{{ range $i, $s := query "y" | sortByLabel "host" }}{{ $i }}={{ $s | label "host" | stripDomain }} {{ end }}': (
        "0=a:81 1=b:80 "
    ),
    "{{ range $k, $v := $labels }}{{ if eq $k `node` }}{{ continue }}{{ end }}{{ $k }}:{{ . }}{{ break }}{{ end }}": (
        "size:2048"
    ),
    '{{ range query "missing" }}x{{ else }}empty{{ end }}{{ $externalLabels.cluster }}': "empty",
    '{{ $n := 1 }}{{ if true }}{{ $n = 2 }}{{ $m := 3 }}{{ end }}{{ printf "%03d" $n }} {{ len $labels }}': "002 2",
    '{{ reReplaceAll "(?P<a>[a-z]+)-(.*)" "${2}_$a$$$3" $labels.node }} {{ reReplaceAll "x*" "." "axb" }}': (
        "1_kv$ .a.b."
    ),
    '{{ "node is down" | title }} {{ match "^kv" $labels.node }} {{ stripPort "[::1]:80" }} {{ not 0 }}': (
        "Node Is Down true ::1 true"
    ),
    '{{ define "t" }}<{{ .arg1 }}>{{ end }}{{ template "t" args 1 $labels.node }} {{ or "" $.Labels.size }}': (
        "<kv-1> 2048"
    ),
    '{{ printf "%d %s" $value }} {{ printf "" 1 }}': "%!d(float64=1.234567e+06) %!s(MISSING) %!(EXTRA int=1)",
    '{{ print 1 2 "a" 3 }} {{ slice "abcd" 1 3 }} {{ parseDuration "1h30m" }} {{ graphLink "a b" }}': (
        "1 2a3 bc 5400 /graph?g0.expr=a+b&g0.tab=0"
    ),
}


async def query(text):
    return {"y": OTHER, "y == 2": OTHER[:1]}.get(text, [])


async def expand(source, value=1234567.0):
    return await Template(source).expand(Sample(tuple(LABELS.items()), value), Environment(query, 0, "http://o.test"))


@pytest.mark.parametrize(("source", "text"), TEXTS.items())
async def test_expansion(source, text):
    assert await expand(source) == text


async def test_external_url():
    assert await expand("{{ $externalURL }} {{ externalURL }}") == "http://o.test http://o.test"


@pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed")
async def test_expansion_matches_promtool(tmp_path):
    annotations = {f"a{number}": source for number, source in enumerate(TEXTS)}
    rules = [{"alert": "A", "expr": "x + 0", "annotations": annotations}]
    others = [{"series": f'y{{host="{dict(labels)["host"]}"}}', "values": repr(value)} for labels, value in OTHER]
    tests = []
    for value in VALUES:
        expected = {name: await expand(source, value) for name, source in annotations.items()}
        check = {
            "eval_time": "0s",
            "alertname": "A",
            "exp_alerts": [{"exp_labels": LABELS, "exp_annotations": expected}],
        }
        series = {"series": 'x{node="kv-1", size="2048"}', "values": repr(value)}
        tests.append({"interval": "1m", "input_series": [series, *others], "alert_rule_test": [check]})
    (tmp_path / "rules.yml").write_text(json.dumps({"groups": [{"name": "g", "rules": rules}]}))
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": tests}))
    done = subprocess.run(  # noqa: ASYNC221 - nothing else runs on the event loop
        ["promtool", "test", "rules", tmp_path / "test.yml"], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("{{ if $value }}x", "no matching"),
        ("{{ if 1 }}{{ else }}{{ else }}{{ end }}", "no matching"),
        ("{{ end }}", "unexpected"),
        ("{{ break }}", "must be inside"),
        ("{{ with $x := 1 }}{{ end }}{{ $x }}", "undefined variable"),
        ('{{ define "t" }}{{ $labels }}{{ end }}', "undefined variable"),
        ("{{ humanise $value }}", '"humanise" is not a function'),
        ("{{ $value", "no closing"),
        ("{{ (humanize $value }}", "no closing"),
        ("{{ }}", "expected one value"),
        ("{{" + "(" * 1000, "more than 64 tokens"),
        ("{{ if 1 }}" * 500, "nested more than 16"),
        ("{{ if 1 }}" + "{{ else if 1 }}" * 500, "nested more than 16"),
    ],
)
def test_invalid_templates_are_rejected(source, message):
    with pytest.raises(ValueError, match=message):
        Template(source)


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("{{ humanize $labels.node }}", "expected a number"),
        ("{{ humanize }}", "wrong number"),
        ('{{ query "missing" | first }}', "no elements"),
        ("{{ $labels.node" + ' | printf "%q"' * 20 + " }}", "longer than 8192"),
        ("{{ range 999999999999 }}{{ end }}", "more than 10000 steps"),
        ('{{ define "t" }}{{ template "t" }}{{ end }}{{ template "t" }}', "nested more than 32"),
        ("{{ $a := 1 }}{{ range 99 }}{{ $a = args $a $a }}{{ end }}{{ $a }}", "nested more than 8"),
        ('{{ reReplaceAll "(" "" "" }}', "missing"),
    ],
)
async def test_failed_expansion_returns_the_error(source, message):
    text = await expand(source)
    assert text.startswith("<error expanding template: ")
    assert message in text


@pytest.mark.slow
async def test_random_templates_are_rejected_or_expand():
    generator = random.Random(1)
    words = ["$value", "$labels", "$labels.node", "|", "(", ")", "printf", '"%5.1f"', '"%s"', '"\\xff"', '"', "1e999"]
    words += ["index", "humanize", "humanize1024", "humanizeDuration", "humanizeTimestamp", "-", "}}", "{{", "/*"]
    words += ["if", "with", "range", "}}{{ else", "$x :=", "$x", ".", ".Value", '(query "y")', "first", "label", "2"]
    words += ["eq", "lt", "and", "len", "slice", "args", "nil", "reReplaceAll", "sortByLabel", "stripDomain", '"%x"']
    expanded = 0
    for _ in range(5000):
        action = " ".join(generator.choices(words, k=generator.randint(1, 4)))
        source = "{{ " + action + generator.choice([" }}", " }}{{ . }}{{ end }}"])
        try:
            Template(source)
        except ValueError:
            continue
        for value in (float("nan"), float("-inf"), 1e308, 5e-324):
            (await expand(source, value)).encode()
        expanded += 1
    assert expanded > 150


async def test_the_arguments_of_one_call_are_limited():
    async def large_query(_):
        return OTHER * 100

    template = Template("{{ $r := query `y` }}{{ printf `" + "%.0v" * 50 + "`" + " $r" * 50 + " }}")
    assert "too large" in await template.expand(OTHER[0], Environment(large_query, 0, ""))
