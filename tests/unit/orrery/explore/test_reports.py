"""Tests the reports and the file of accepted findings."""

import json
import random
import subprocess
from contextlib import suppress
from html.parser import HTMLParser
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from cluster.pipeline.faults.rule import KINDS, escape_resource
from orrery.explore.report import explanation
from orrery.explore.report.reporter import Reporter
from orrery.explore.report.summary import Summary
from orrery.explore.results import Difference, Exploration, Interruption, Rerun
from plugin.errors import OperatorError
from tests.unit.orrery.explore.observations import request

MARKUP = "<script>alert(1)</script> '\"&$(id)`id`\\ é\x1b[2J\n\udcff"
RULE = "dynamodb:UpdateItem:accounts#1 drop-response"


@pytest.fixture(autouse=True)
def _in_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def entry(name, *, fault="", resource="accounts", is_applied=True, expiry_s=0.0, time=0.0, identity=""):
    hints = {"is_applied": is_applied, "expiry_s": expiry_s, "identity": identity}
    return request(f"{name}:{resource}", (), fault=fault, time=time, **hints)


def rerun(test="test_credit", rule=RULE, outcome="wrong-result", **fields):
    fields.setdefault("requests", [entry("dynamodb:UpdateItem", fault=rule.split()[-1])])
    replay = ["orrery", "run", "--fault", rule, "--", "pytest", test]
    return Rerun(test=test, rule=rule, outcome=outcome, replay=replay, duration_s=1.0, **fields)


def exploration(*reruns, **fields):
    return Exploration(command=["pytest"], tests=sorted({each.test for each in reruns}), reruns=list(reruns), **fields)


def test_findings_with_one_cause_are_grouped(capsys):
    reruns = [
        rerun(rule=RULE.replace("drop-response", "delay=6s"), was_applied_twice=True),
        rerun(was_applied_twice=True, message="assert 20 == 10"),
        rerun(rule="redis:GET error", outcome="surfaced"),
    ]
    assert Reporter().finish(exploration(*reruns)) == 1
    lines = capsys.readouterr().out.splitlines()
    assert lines[:3] == [
        "test_credit: wrong result when the response to dynamodb:UpdateItem on accounts is lost",
        "  The client retried, and the write was applied twice.",
        "  assert 20 == 10",
    ]
    assert f"  Replay: orrery run --fault '{RULE}' -- pytest test_credit" in lines
    assert "  Also:   dynamodb:UpdateItem:accounts#1 delay=6s" in lines
    assert lines[-1] == "2 findings with 1 cause."


@pytest.mark.parametrize(
    ("fault", "earlier", "fields", "cause"),
    [
        ("error", [entry("kafka:OffsetCommit")], {}, explanation.ACKNOWLEDGED_EARLY),
        ("error", [entry("dynamodb:PutItem")], {}, explanation.HALF_DONE),
        ("error", [entry("dynamodb:PutItem", is_applied=False)], {}, explanation.SWALLOWED),
        ("delay=6s", [entry("redis:SET", expiry_s=1)], {}, explanation.SLOW),
        ("error", [], {"was_retried": True}, explanation.RETRY_WAS_NOT_ENOUGH),
        ("delay=6s", [entry("redis:SET", expiry_s=60)], {}, explanation.SLOW),
        ("drop-response", [], {"was_retried": True}, explanation.RETRY_SAW_FIRST_ATTEMPT),
        (
            "delay=6s",
            [entry("redis:SET", expiry_s=1)],
            {"was_retried": True, "was_applied_twice": True},
            explanation.APPLIED_TWICE,
        ),
        ("drop-response", [], {}, explanation.UNKNOWN_OUTCOME),
        ("drop-response", [], {"outcome": "hang"}, explanation.HANG_AFTER_WRITE),
        ("drop-response", [], {"outcome": "hang", "was_applied_twice": True}, explanation.APPLIED_TWICE),
        ("error", [], {"outcome": "hang"}, explanation.HANG),
    ],
)
def test_the_cause_follows_from_the_requests(fault, earlier, fields, cause):
    requests = [*earlier, entry("redis:SADD", fault=fault, is_applied=fault != "error")]
    assert explanation.find_cause(rerun(rule=f"redis:SADD {fault}", requests=requests, **fields)) == cause


@pytest.mark.parametrize(
    ("result", "code", "last_line"),
    [
        (exploration(rerun(outcome="tolerated")), 0, "No findings."),
        (exploration(rerun(outcome="tolerated"), unexplored=2), 3, "No findings in the reruns so far."),
        (exploration(rerun(outcome="tolerated"), incomplete_tests={"a": ["x"]}), 3, "in the reruns so far."),
        (exploration(rerun(outcome="tolerated"), stop_reason="interrupted"), 3, "in the reruns so far."),
        (exploration(rerun(outcome="tolerated"), failing_tests=["a"]), 2, "1 test fails without faults."),
        (exploration(rerun(outcome="not-reached")), 2, "nothing was explored."),
        (exploration(stop_reason="no test sends a request"), 2, "no test sends a request."),
    ],
)
def test_only_an_explored_suite_is_clean(capsys, result, code, last_line):
    assert Reporter(junit="report.xml").finish(result) == code
    output = capsys.readouterr().out
    assert output.endswith(f"{last_line}\n")
    assert ("The result is incomplete" in output) == (last_line != "No findings.")
    assert ("No findings" in output) == (code != 2)
    assert ("--allow-incomplete" in output) == (code == 3)
    assert (ET.parse("report.xml").find(".//error") is None) == (code == 0)
    assert Reporter(junit="report.xml", allow_incomplete=True).finish(result) == (2 if code == 2 else 0)
    assert (ET.parse("report.xml").find(".//error") is None) == (code != 2)


def test_names_stay_text_in_every_report(capsys):
    requests = [entry("redis:SET", fault="error", resource=MARKUP)]
    found = rerun(MARKUP, "redis:SET:<b>#1 error", requests=requests, message=MARKUP, output=MARKUP + "\0")
    result = exploration(found, skipped_tests={MARKUP: MARKUP})
    assert Reporter(json=True, html="out/report.html", junit="report.xml").finish(result) == 1
    output = capsys.readouterr()
    assert "\x1b" not in output.err
    document = json.loads(output.out)
    assert (document["runs"], document["unexplored"]) == (1, 0)
    (finding,) = document["findings"]
    assert (finding["test"], finding["rule"], finding["outcome"]) == (MARKUP, found.rule, "wrong-result")
    words = subprocess.run(
        ["bash", "-c", f"printf '%s\\0' {finding['replay']}"], capture_output=True, check=True
    ).stdout
    assert words.decode(errors="surrogateescape").split("\0")[:-1] == found.replay

    tags = set()
    texts = []
    parser = HTMLParser()
    parser.handle_starttag = lambda tag, _: tags.add(tag)
    parser.handle_data = texts.append
    parser.feed(Path("out/report.html").read_text())
    assert "script" not in tags
    assert sum("<script>alert(1)</script>" in text for text in texts) >= 6
    suite = ET.parse("report.xml").find("testsuite")
    assert (suite.get("tests"), suite.get("failures"), suite.get("skipped")) == ("2", "1", "1")
    assert suite[0].get("classname").startswith("<script>")


@pytest.mark.parametrize("options", [{"html": "a", "junit": "./a"}, {"html": "a", "accepted": "a"}])
def test_a_report_does_not_replace_another_file_of_the_exploration(options):
    Path("a").write_text("# kept\n")
    with pytest.raises(OperatorError, match="a file of their own"):
        Reporter(**options)
    assert Path("a").read_text() == "# kept\n"


def test_an_earlier_report_is_replaced_at_the_start():
    Reporter(junit="report.xml").finish(exploration(rerun(outcome="tolerated")))
    Reporter(junit="report.xml")
    assert ET.parse("report.xml").find(".//error").get("message") == "the exploration has not finished"
    with pytest.raises(OperatorError, match=r"cannot write report\.xml/a"):
        Reporter(html="report.xml/a")


def test_accepted_findings_do_not_fail_an_exploration(capsys):
    file = Path("orrery-accepted.toml")
    file.write_bytes(f'\ufeff# Ours.\r\n[[finding]]\r\ntest = "test_credit"\r\nrule = "{RULE}"'.encode())
    assert Reporter().finish(exploration(rerun())) == 0
    assert "1 accepted result not shown" in capsys.readouterr().out
    late = rerun(MARKUP, "redis:SET#1 delay=6s")
    assert Reporter().finish(exploration(rerun(), late)) == 1
    assert Reporter(accept=True).finish(exploration(rerun(), late)) == 0
    assert file.read_text().startswith("# Ours.")
    assert file.read_text().count("[[finding]]") == 2
    assert Reporter().finish(exploration(rerun(MARKUP, "redis:SET#1 delay=7s"))) == 0
    assert Reporter().finish(exploration(rerun(MARKUP, "redis:SET#2 delay=7s"))) == 1


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("\n[[findings]]", "line 2: unknown key 'findings'"),
        ("[finding]", r"line 1: each entry starts with \[\[finding\]\]"),
        ('[[finding]]\ntest = "a"', "line 1: a finding needs `test` and `rule`"),
        ('[[finding]]\ntest = "a"\nrule = "redis:GET eror"', "line 3: there is no fault 'eror'"),
        ("[[finding]]\ntest = 1", "line 2: test must be a string"),
        ("[[finding]]\ntest = “a”", "line 2"),
    ],
)
def test_an_invalid_file_names_the_line(text, message):
    Path("a.toml").write_text(text)
    with pytest.raises(OperatorError, match=message):
        Reporter(accepted="a.toml")


@pytest.mark.parametrize(("nth", "code"), [(1, 1), (3, 0)])
def test_an_entry_for_a_later_request_accepts_the_rule_that_names_its_function(nth, code):
    Reporter(accept=True).finish(exploration(rerun(rule=f"redis:EVAL:jobs#{nth} drop-response")))
    assert Reporter().finish(exploration(rerun(rule="redis:EVAL:jobs#1@Consumer.ack drop-response"))) == code


def test_a_named_file_must_exist():
    with pytest.raises(OperatorError, match=r"cannot read a\.toml"):
        Reporter(accepted="a.toml")


def test_a_damaged_file_is_read_or_rejected():
    generator = random.Random(1)
    valid = f'[[finding]]\ntest = "a"\nrule = "{RULE}"\nreason = ""\n'.encode()
    accepted = 0
    for _ in range(300):
        at = generator.randrange(len(valid))
        Path("a.toml").write_bytes(valid[:at] + generator.randbytes(1) + valid[at + 1 :])
        with suppress(OperatorError):
            Reporter(accepted="a.toml")
            accepted += 1
    assert 0 < accepted < 300


def test_a_descriptor_gets_only_the_final_report_which_names_unexplored_reruns():
    with Path("output").open("w") as output:
        print("earlier text", file=output, flush=True)
        result = exploration(rerun(outcome="tolerated"), unexplored=500, stop_reason="the budget is used up")
        Reporter(junit=f"/dev/fd/{output.fileno()}").finish(result)
    earlier, document = Path("output").read_text().split("\n", 1)
    assert earlier == "earlier text"
    assert ET.fromstring(document).find(".//testcase[@name='500 planned reruns']/skipped") is not None


@pytest.mark.parametrize(("time", "cause"), [(2, explanation.EXPIRED), (7, explanation.SLOW)])
def test_an_expiry_is_the_cause_only_if_another_write_arrives_during_the_delay(time, cause):
    requests = [entry("redis:SET", expiry_s=1), entry("redis:SADD", fault="delay=6s"), entry("redis:SET", time=time)]
    assert explanation.find_cause(rerun(rule="redis:SADD delay=6s", requests=requests)) == cause


def test_findings_with_the_same_failure_or_request_are_grouped_without_chains():
    reruns = [
        rerun("a", "redis:EXEC:job:*#1 drop-request", location="t.py:1", message="job 1767078000"),
        rerun("a", "redis:HSET:worker#1 error", location="t.py:1", message="job 1767078999"),
        rerun("a", "redis:LMOVE:queue#1 error", location="t.py:1", message="another"),
        rerun("b", "redis:EXEC:job:first#2 drop-response"),
        rerun("b", "redis:HSET:worker#1 error"),
        rerun("c", "redis:HSET:worker#1 partial"),
    ]
    groups = Summary(exploration(*reruns), lambda _: None).finding_groups
    assert [[reruns.index(each) for each in group.reruns] for group in groups] == [[0, 1, 3], [2], [4], [5]]


def test_only_the_replay_command_has_all_of_a_long_name(capsys):
    Reporter().finish(exploration(rerun(name := f"test_a[{'x' * 500}]")))
    assert [line.split()[0] for line in capsys.readouterr().out.splitlines() if name in line] == ["Replay:"]


def test_an_assertion_without_values_groups_nothing():
    reruns = [rerun(rule=f"redis:{name} error", location="t.py:1", message="assert None") for name in ("EXEC", "LMOVE")]
    assert len(Summary(exploration(*reruns), lambda _: None).finding_groups) == 2


def test_keys_with_one_prefix_are_grouped_unless_only_one_hangs():
    reruns = [rerun(rule=f"redis:EXEC:{key} error") for key in ("app:job:a", "app:job:b", "app:lock:a", "app:queue")]
    reruns.append(rerun(rule="redis:EXEC:app:job:c error", outcome="hang"))
    groups = Summary(exploration(*reruns), lambda _: None).finding_groups
    assert [[reruns.index(each) for each in group.reruns] for group in groups] == [[0, 1], [4], [2], [3]]


def test_one_operation_that_fails_on_one_line_is_one_group():
    reruns = [rerun(name, f"s3:CreateBucket:{name} drop-response", location="storage.py:7") for name in "ab"]
    assert len(Summary(exploration(*reruns), lambda _: None).finding_groups) == 1


@pytest.mark.parametrize("name", ['it\'s "q" $(x)', "a::b[*]", "#1?"])
def test_a_title_has_the_name_without_the_rules_escapes(name):
    found = rerun(rule=f"dynamodb:UpdateItem:{escape_resource(name)}#1 drop-response")
    assert f" on {name} is lost" in explanation.describe(found)


def interrupted(cause="crash", *, test="test_task", before="postgres:COMMIT", line=41, place="postgres:tasks"):
    return rerun(
        test,
        f"{cause} at line {line}",
        "wrong-state",
        requests=[],
        function="Worker.claim",
        function_location=f"worker.py:{line}",
        interruption=Interruption(cause, before, "postgres:UPDATE tasks"),
        differences=[Difference(place, "status=RUNNING", "status=DONE")],
    )


def group_positions(reruns):
    groups = Summary(exploration(*reruns), lambda _: None).finding_groups
    return sorted(sorted(reruns.index(each) for each in group.reruns) for group in groups)


def test_a_crash_is_reported_with_its_point_and_the_data(capsys):
    found = interrupted()
    found.differences += [Difference("redis:jobs", "", "[a]"), Difference("s3:reports", "key=a", "")]
    assert Reporter(json=True).finish(exploration(found)) == 1
    output = capsys.readouterr()
    assert output.err.splitlines()[:5] == [
        "test_task: data is left wrong if the process dies in Worker.claim (worker.py:41)",
        "  between   postgres:COMMIT   and   postgres:UPDATE tasks",
        "  After recovery, tasks has status=RUNNING. Without the crash, it has status=DONE.",
        "  After recovery, jobs lacks an entry. Without the crash, it has [a].",
        "  After recovery, reports has key=a. Without the crash, it has no such entry.",
    ]
    assert "contains data of the tests" in output.err
    (finding,) = json.loads(output.out)["findings"]
    assert finding["function_location"] == "worker.py:41"
    assert finding["differences"][0] == {
        "place": "postgres:tasks",
        "actual": "status=RUNNING",
        "expected": "status=DONE",
    }


@pytest.mark.parametrize("cause", ["crash", "error", "race", "expiry"])
def test_an_interruption_is_in_every_report_and_can_be_accepted(cause):
    assert Reporter(html="a.html", junit="a.xml").finish(exploration(interrupted(cause))) == 1
    assert "status=RUNNING" in Path("a.html").read_text()
    assert "status=RUNNING" in ET.parse("a.xml").find(".//failure").text
    assert Reporter(accept=True).finish(exploration(interrupted(cause))) == 0
    assert Reporter().finish(exploration(interrupted(cause))) == 0
    assert Reporter().finish(exploration(interrupted(cause, line=42))) == 1


@pytest.mark.parametrize("kind", KINDS)
def test_every_fault_is_explained(capsys, kind):
    rule = f"redis:SET#1 {kind}=1s" if kind.startswith("delay") else f"redis:SET#1 {kind}"
    Reporter().finish(exploration(rerun(rule=rule, function="save", function_location="app.py:3")))
    assert "  The request is sent in save (app.py:3).\n" in capsys.readouterr().out


def test_no_report_has_values_if_they_are_omitted(capsys):
    failures = [
        rerun("a", f"redis:{name} error", message="KeyError: 'secret'", location="t.py:1", output="secret")
        for name in ("GET", "SET")
    ]
    result = exploration(interrupted(), *failures, rerun("b", outcome="suspicion", message="assert 'secret'"))
    Reporter(json=True, html="a.html", junit="a.xml", no_values=True).finish(result)
    output = capsys.readouterr()
    for text in (output.out, output.err, Path("a.html").read_text(), Path("a.xml").read_text()):
        assert "tasks" in text
        assert "KeyError" in text
        assert "secret" not in text
        assert "status=" not in text
    assert output.err.endswith("3 findings with 2 causes.\n")
    assert failures[0].output == "secret"


def test_a_suspicion_is_listed_without_effect_on_the_exit_code(capsys):
    suspicion = rerun(outcome="suspicion", message="KeyError: 'a'", doubt="no assertion failed")
    assert Reporter(json=True).finish(exploration(suspicion)) == 0
    output = capsys.readouterr()
    assert output.err.splitlines()[1:4] == [
        f"  test_credit with '{RULE}'",
        "    KeyError: 'a'",
        "    It is not a finding, because no assertion failed.",
    ]
    document = json.loads(output.out)
    assert (document["findings"], document["complete"]) == ([], True)
    assert [each["doubt"] for each in document["suspicions"]] == ["no assertion failed"]


def test_a_partly_explored_test_is_named_in_every_report(capsys):
    result = exploration(rerun(outcome="tolerated"), incomplete_tests={"test_credit": ["it cannot fork"]})
    Reporter(json=True, html="a.html", junit="a.xml").finish(result)
    output = capsys.readouterr()
    for text in (output.out, output.err, Path("a.html").read_text(), Path("a.xml").read_text()):
        assert "it cannot fork" in text
    assert json.loads(output.out)["complete"] is False


def test_unlimited_waits_are_one_warning_for_each_protocol(capsys):
    rules = ["redis:GET:a#1 silence", "redis:SET:b#1 silence", "redis:SET:b#1 outage", "postgres:COMMIT#1 silence"]
    reruns = [rerun(f"test_{rule}", rule, "tolerated", waits_without_limit=True, requests=[]) for rule in rules]
    assert Reporter().finish(exploration(*reruns)) == 0
    warnings = [line for line in capsys.readouterr().out.splitlines() if line.startswith("warning: ")]
    assert [line.partition(" when ")[2] for line in warnings] == [
        "postgres:commit never gets a response",
        "redis:get on a never gets a response",
    ]


def test_different_scripts_and_functions_are_different_causes():
    def found(test, operation, identity, function):
        requests = [entry(f"redis:{operation}", fault="error", identity=identity)]
        return rerun(test, f"redis:{operation}:queue:main:{test}#1 error", requests=requests, function=function)

    reruns = [
        found("a", "EVAL", "1", "run"),
        found("b", "EVALSHA", "1", "run"),
        found("c", "EVAL", "2", "run"),
        found("d", "EVAL", "1", "claim"),
    ]
    assert group_positions(reruns) == [[0, 1], [2], [3]]


def test_a_repeated_write_and_a_lost_one_are_different_causes():
    lost = rerun(rule=RULE.replace("drop-response", "drop-request"))
    assert group_positions([rerun(was_retried=True, was_applied_twice=True), lost]) == [[0], [1]]


def test_interruptions_are_grouped_by_their_point_or_by_the_data_of_one_test():
    reruns = [
        interrupted(),
        interrupted("error", test="test_z"),
        interrupted(before="postgres:BEGIN", line=42),
        interrupted(before="redis:SET", line=43, place="redis:lock"),
        interrupted("race"),
    ]
    assert group_positions(reruns) == [[0, 1, 2], [3], [4]]


def test_an_entry_for_the_whole_command_accepts_the_rule_in_each_test():
    Reporter(accept=True).finish(exploration(rerun("pytest", RULE.replace("#1", "#7"))))
    assert Reporter().finish(exploration(rerun("a"), rerun("b"))) == 0
    assert Reporter().finish(exploration(rerun("pytest"))) == 1
    assert Reporter().finish(exploration(rerun("a", RULE.replace("accounts", "orders")))) == 1


def test_the_index_links_to_each_finding_and_chapter():
    result = exploration(rerun(), interrupted(), rerun("b", outcome="suspicion"), skipped_tests={"c": "it is skipped"})
    Reporter(html="a.html").finish(result)
    attributes = []
    parser = HTMLParser()
    parser.handle_starttag = lambda _, pairs: attributes.extend(pairs)
    parser.feed(Path("a.html").read_text())
    anchors = {f"#{value}" for name, value in attributes if name == "id"}
    assert {value for name, value in attributes if name == "href"} == anchors
    assert anchors == {"#findings", "#finding-1", "#finding-2", "#suspicions", "#not-explored", "#all-reruns"}


@pytest.mark.parametrize("outcome", ["wrong-result", "hang"])
@pytest.mark.parametrize(
    ("name", "cause"), [("redis:LMOVE", explanation.STRANDED_ELEMENT), ("redis:BZPOPMIN", explanation.LOST_ELEMENT)]
)
def test_a_lost_pop_or_move_has_one_cause_whatever_its_retry_gets(name, cause, outcome):
    requests = [entry(name, fault="drop-response"), entry(name)]
    found = rerun(rule=f"{name} drop-response", outcome=outcome, requests=requests, was_applied_twice=True)
    assert explanation.find_cause(found) == cause


def test_a_hang_in_a_pop_without_a_timeout_needs_a_timeout():
    pop = entry("redis:BLPOP", fault="drop-response")
    pop.hints.block_s = 0
    found = rerun(rule="redis:BLPOP drop-response", outcome="hang", requests=[pop])
    assert explanation.find_cause(found) == explanation.HANG_AFTER_WRITE
