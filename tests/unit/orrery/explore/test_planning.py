from fnmatch import fnmatchcase

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.pipeline.faults.rule import Rule
from orrery.explore.names import NamePatterns
from orrery.explore.observation import Caller, Observation
from orrery.explore.planning import list_truncated_operations, plan
from orrery.explore.schedule import Schedule
from orrery.explore.trial import Trial
from tests.unit.orrery.explore.observations import passing, request


def rules(run: Observation, other: Observation | None = None) -> list[str]:
    return [trial.rule for trial in plan("test", run, other)]


def test_each_operation_resource_and_fault_is_planned_once():
    run = passing(
        request("redis:HELLO", worthwhile=()),
        request("redis:INCR:a", ("drop-response", "error")),
        request("redis:INCR:a", ("drop-response", "error")),
        request("redis:INCR:b"),
        request("redis:EXEC"),
    )
    assert rules(run, run) == [
        "redis:INCR:a#1 drop-response",
        "redis:INCR:a#1 error",
        "redis:INCR:b#1 drop-response",
        "redis:EXEC#1 drop-response",
    ]
    assert [trial.rule for trial in plan("test", run, run, {"error"})] == ["redis:INCR:a#1 error"]


def test_the_number_counts_the_requests_that_could_get_the_fault():
    run = passing(
        request("sqs:ReceiveMessage:jobs", kinds=()),
        request("sqs:ReceiveMessage:jobs", worthwhile=()),
        request("sqs:ReceiveMessage:jobs"),
    )
    assert rules(run) == ["sqs:ReceiveMessage:jobs#2 drop-response"]


def test_a_loop_is_collapsed_but_two_numbered_names_are_not():
    loop = passing(*(request(f"redis:SET:item:{number}") for number in range(50)))
    assert rules(loop, loop) == ["redis:SET:item:0#1 drop-response"]
    pair = passing(request("redis:SET:account:1"), request("redis:SET:account:2"))
    assert len(rules(pair, pair)) == 2


def test_a_loop_over_words_is_limited():
    loop = passing(*(request(f"redis:SET:{'x' * length}") for length in range(1, 100)))
    assert len(rules(loop, loop)) == 32
    assert list_truncated_operations(loop, loop) == ["redis:SET"]


def test_each_statement_on_one_table_gets_its_faults():
    run = passing(*(request("postgres:UPDATE:t", identity=identity) for identity in "aab"))
    assert rules(run) == ["postgres:UPDATE:t#1 drop-response", "postgres:UPDATE:t#3 drop-response"]
    run.callers = {1: Caller("complete", "worker.py:9")}
    assert len(rules(run)) == 3


def test_the_rule_for_a_shared_script_does_not_depend_on_the_thread_that_loads_it():
    missing = request("redis:EVALSHA:jobs", worthwhile=(), code="NOSCRIPT", connection="a")
    run = passing(missing, missing, *(request("redis:EVALSHA:jobs", connection=name) for name in "abb"))
    functions = "push", "poll", "push", "poll", "poll"
    run.callers = {position: Caller("dispatch", "jobs.py:9", name) for position, name in enumerate(functions)}
    assert rules(run) == ["redis:EVALSHA:jobs#1@push drop-response", "redis:EVALSHA:jobs#1@poll drop-response"]


def test_unlimited_waits_are_planned_once_for_each_protocol_and_for_each_special_request():
    kinds = ("silence", "outage", "kill-client")
    run = passing(
        request("redis:SET:a", kinds),
        request("redis:SET:b", kinds),
        request("redis:BLPOP:jobs", ("silence",), block_s=1, has_effects=False),
        request("s3:GetObject:a", kinds, has_effects=False),
        request("s3:PutObject:a", kinds),
    )
    assert rules(run) == [
        "redis:SET:a#1 silence",
        "redis:SET:a#1 outage",
        "redis:BLPOP:jobs#1 silence",
        "s3:GetObject:a#1 silence",
        "s3:GetObject:a#1 outage",
        "s3:PutObject:a#1 outage",
    ]


@pytest.mark.parametrize(("expiry_s", "delay_s", "skipped_s"), [(0, 6, 0), (5, 6, 5), (30, 31, 25), (3600, 6, 0)])
def test_the_clock_replaces_the_part_of_a_delayed_response_that_outlasts_an_expiry(expiry_s, delay_s, skipped_s):
    (trial,) = plan("test", passing(request("redis:SET:lock", ("delay-response",), expiry_s=expiry_s)), None)
    assert (trial.delay_s, trial.skipped_s) == (delay_s, skipped_s)


def test_the_tests_own_requests_are_counted_but_get_faults_only_if_there_are_no_others():
    requests = request("redis:SET:a"), request("redis:SET:a"), request("redis:GET:a")
    assert rules(passing(*requests, own_requests=frozenset({0, 2}))) == ["redis:SET:a#2 drop-response"]
    assert len(rules(passing(*requests, own_requests=frozenset({0, 1, 2})))) == 2


def test_stale_and_partial_skip_a_request_whose_response_goes_to_the_test_function():
    read = request("dynamodb:Query:a", ("error", "partial", "stale"))
    assert rules(passing(read, direct_requests=frozenset({0}))) == ["dynamodb:Query:a#1 error"]
    assert rules(passing(read, read, direct_requests=frozenset({0})))[1:] == [
        "dynamodb:Query:a#2 partial",
        "dynamodb:Query:a#2 stale",
    ]


@pytest.mark.parametrize(
    ("name", "other", "pattern"),
    [
        ("job:kxqzp:status", "job:mmwoa:status", "job:*:status"),
        ("t-aq/user/17", "t-zz/user/18", "t-*/user/*"),
        ("token:-aB_c9", "token:Zk2PqL", "token*"),
        ("session:x_Ab-1", "session:Qr_x", "session:*"),
        ("job:1b4e28ba-2fa1-11d2-883f-0016d3cca427", None, "job:*"),
        ("rate:1767078000", "rate:1767078000", "rate:*"),
        ("logs/2026-12-30/a", "logs/2026-12-30/a", "logs/*/a"),
        ("order-17", "order-17", "order-17"),
        ("a*b [c] #2", "a*b [c] #2", "a[*]b[ ][[]c][ ][#]2"),
    ],
)
def test_generated_parts_become_wildcards(name, other, pattern):
    found = NamePatterns(None if other is None else [other]).pattern(name)
    assert found.rstrip(":*") == pattern.rstrip(":*")
    assert fnmatchcase(name, found)
    assert other is None or fnmatchcase(other, found)


@given(st.text(min_size=1, max_size=257), st.text(min_size=1, max_size=20))
def test_every_planned_rule_parses_and_matches_in_both_runs(name, other):
    (text,) = rules(passing(request(f"redis:SET:{name}")), passing(request(f"redis:SET:{other}")))
    rule = Rule.parse(text)
    assert (rule.nth, rule.kind) == (1, "drop-response")
    assert rule.pattern.matches("redis", "SET", [name])
    assert rule.pattern.matches("redis", "SET", [other])


@pytest.mark.parametrize(
    ("expiries", "delay"),
    [((0,), "6s"), ((1,), "2s"), ((0.25, 3), "4s"), ((9.5,), "10s"), ((30,), "6s"), ((30, 2), "3s")],
)
def test_a_delay_outlasts_the_expiries_so_far(expiries, delay):
    earlier = [request("redis:SET:lock", kinds=(), expiry_s=expiry_s) for expiry_s in expiries]
    later = request("redis:SET:other", kinds=(), expiry_s=8)
    assert rules(passing(*earlier, request("s3:PutObject:b", ("delay",)), later)) == [f"s3:PutObject:b#1 delay={delay}"]


def test_retried_writes_go_first_then_crashes_and_delays_last():
    run = passing(
        request("redis:GET:a", access="read"), request("redis:SET:a", ("delay", "error", "drop-response", "silence"))
    )
    schedule = Schedule()
    order = []
    for test in ("one", "two"):
        crash = Trial(test, "crash", ("redis", "SET", "a", "crash"), True, 0.0, "crash")
        schedule.add([crash, *plan(test, run, run)])
    while trial := schedule.peek():
        schedule.start(trial)
        order.append((trial.test, trial.rule))
    fast = ["crash", "redis:SET:a#1 error", "redis:GET:a#1 drop-response"]
    assert order[:2] == [(test, "redis:SET:a#1 drop-response") for test in ("one", "two")]
    assert order[2:8] == [(test, rule) for test in ("one", "two") for rule in fast]
    assert [rule.split()[1] for _, rule in order[8:]] == ["silence", "silence", "delay=6s", "delay=6s"]


def test_a_slow_test_yields_to_the_others():
    slow, fast = (passing(*(request(f"redis:SET:{name}") for name in names)) for names in ("abc", "bde"))
    schedule = Schedule()
    order = []
    schedule.add([*plan("slow", slow, slow), *plan("fast", fast, fast)])
    while trial := schedule.peek():
        schedule.start(trial)
        schedule.add_time(trial.test, 25 if trial.test == "slow" else 1)
        order.append(trial.test)
    assert order == ["slow", "fast", "fast", "fast", "slow", "slow"]


def test_a_test_with_three_findings_on_one_line_goes_last():
    first, second = (passing(*(request(f"redis:SET:{name}") for name in names)) for names in ("abcd", "ab"))
    schedule = Schedule()
    order = []
    schedule.add([*plan("first", first, first), *plan("second", second, second)])
    while trial := schedule.peek():
        schedule.start(trial)
        schedule.add_finding(trial.test, "t.py:1")
        order.append(trial.test)
    assert order == ["first"] * 3 + ["second"] * 2 + ["first"]


def test_a_rule_has_no_nul():
    run = passing(request("redis:SET:a\0b"))
    assert [trial.rule for trial in plan("t", run, run)] == ["redis:SET:a?b#1 drop-response"]
