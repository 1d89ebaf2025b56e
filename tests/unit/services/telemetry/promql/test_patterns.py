import pytest

from services.telemetry.promql.literals import CAPTURE_GROUPS_MAX, compile_pattern


def test_a_matcher_captures_nothing():
    pattern = compile_pattern("()" * 7900 + "(a|b)")
    assert (pattern.groups, bool(pattern.fullmatch("b"))) == (0, True)


@pytest.mark.parametrize(("group", "captures"), [("()", True), ("(?P<g{}>)", False)])
def test_capture_groups_are_limited(group, captures):
    assert compile_pattern("".join(map(group.format, range(CAPTURE_GROUPS_MAX))), captures=captures)
    with pytest.raises(ValueError, match="capture groups"):
        compile_pattern("".join(map(group.format, range(CAPTURE_GROUPS_MAX + 1))), captures=captures)
