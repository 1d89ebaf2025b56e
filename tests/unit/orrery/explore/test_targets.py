import re
from pathlib import Path

import pytest

from orrery.explore.observation import Target
from orrery.explore.reruns import replay_words
from orrery.explore.result_caches import cache_variables
from orrery.explore.targets import Collection, junit_targets, pytest_targets
from plugin.errors import OperatorError


@pytest.mark.parametrize(
    ("command", "arguments", "paths", "expected"),
    [
        ("pytest", "", "", "pytest tests/t.py::a[x]"),
        ("uv run pytest -q tests", "-q tests", "tests", "uv run pytest -q tests/t.py::a[x]"),
        ("python -m pytest tests -k a", "tests -k a", "tests", "python -m pytest -k a tests/t.py::a[x]"),
        ("make test", "-q tests", "tests", None),
        ("make pytest", "", "", None),
        ("pytest --cov app app", "--cov app app", "app", None),
        ("pytest", "", "tests", None),
    ],
)
def test_a_node_id_replaces_pytests_paths_if_that_is_safe(command, arguments, paths, expected):
    here = Path.cwd()
    tests = [("project/tests/t.py::a[x]", f"{here}/tests/t.py")]
    collection = Collection(tests, [], str(here.parent), str(here), arguments.split(), paths.split(), can_fork=True)
    (target,) = pytest_targets(command.split(), collection)
    assert (target.command, target.needs_selection) == (tuple((expected or command).split()), expected is None)


def test_a_junit_name_stays_one_argument(tmp_path):
    path = tmp_path / "junit.xml"
    path.write_text(
        '<testsuites><testsuite><testcase classname="p" name="a (b); $c {file}"/>'
        '<testcase name="f"><failure/></testcase>'
        '<testcase name="f"/><testcase name="s"><skipped/></testcase></testsuite></testsuites>'
    )
    tests = junit_targets(path, ["run", "^{name_regex}$", "{name}"])
    assert [(target, result.status) for target, result in tests] == [
        (Target("p::a (b); $c {file}", ("run", r"^a \(b\); \$c \{file\}$", "a (b); $c {file}")), "passed"),
        (Target("f", ("run", "^f$", "f")), "failed"),
        (Target("s", ("run", "^s$", "s")), "skipped"),
    ]
    path.write_text("<testsuites>")
    with pytest.raises(OperatorError, match="cannot read the JUnit file"):
        junit_targets(path, ["{name}"])


def test_subtests_are_selected_by_their_outermost_suite(tmp_path):
    path = tmp_path / "junit.xml"
    path.write_text(
        '<testsuites><testsuite name="a.b"><testsuite name="inner"><testcase name="c"/></testsuite>'
        '<testcase name="d"/></testsuite><testcase name="e"/></testsuites>'
    )
    targets = [target for target, _ in junit_targets(path, ["^{suite_regex}$"])]
    assert targets == [Target("a.b", (r"^a\.b$",)), Target("e", ("^e$",))]


def test_a_junit_failure_has_its_reason(tmp_path):
    path = tmp_path / "junit.xml"
    path.write_text(
        '<testsuite><testcase name="a"><failure message="Failed">a_test.go:7: too few brokers</failure></testcase>'
        '<testcase name="b"><error message="no route"/></testcase></testsuite>'
    )
    messages = [result.failure.message for _, result in junit_targets(path, ["{name}"])]
    assert messages == ["too few brokers", "no route"]


def test_a_replay_has_the_clusters_options():
    options = {
        "services": "redis",
        "profile": None,
        "dev": False,
        "users": True,
        "settings": ["a.b=1"],
        "timeout": 60.0,
    }
    target = Target("t.py::a", ("make", "test"), is_pytest=True, needs_selection=True)
    assert " ".join(replay_words(options, target, "RULE")) == (
        "orrery run --services redis --users --no-dev --set a.b=1 --fault RULE --test=t.py::a -- make test"
    )


def test_go_keeps_its_flags_and_loses_its_cache(tmp_path):
    (tmp_path / "env").write_text("GOPROXY=off\nGOFLAGS=-mod=mod\n")
    assert cache_variables({"GOENV": str(tmp_path / "env")}) == {"GOFLAGS": "-mod=mod -count=1"}
    assert cache_variables({"GOENV": str(tmp_path / "env"), "GOFLAGS": "-v"}) == {"GOFLAGS": "-v -count=1"}


def test_a_template_without_a_suite_keeps_the_tests_names(tmp_path):
    path = tmp_path / "junit.xml"
    path.write_text(
        '<testsuite name="all"><testcase classname="A" name="a"/><testcase classname="B" name="b"/></testsuite>'
    )
    assert [target.name for target, _ in junit_targets(path, ["{classname}"])] == ["A::a", "B::b"]


def test_a_quote_that_node_has_escaped_twice_is_selected(tmp_path):
    path = tmp_path / "junit.xml"
    path.write_text('<testsuites><testcase name="a &amp;quot;b&amp;quot;"/></testsuites>')
    ((target, _),) = junit_targets(path, ["{name_regex}", "{suite_regex}"])
    assert all(re.fullmatch(word, name) for word in target.command for name in ('a "b"', "a &quot;b&quot;"))


def test_a_failing_todo_test_is_expected_to_fail(tmp_path):
    path = tmp_path / "junit.xml"
    path.write_text('<testsuite><testcase name="a"><skipped type="todo"/><failure/></testcase></testsuite>')
    assert [result.status for _, result in junit_targets(path, ["{name}"])] == ["skipped"]


def test_a_junit_failures_message_is_one_line(tmp_path):
    path = tmp_path / "junit.xml"
    path.write_text('<testsuite><testcase name="a"><error message="&#10;no route&#10;at b"/></testcase></testsuite>')
    assert [result.failure.message for _, result in junit_targets(path, ["{name}"])] == ["no route"]
