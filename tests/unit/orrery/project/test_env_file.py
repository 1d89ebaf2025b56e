"""Compose's interpolation and `.env` files. The expected values follow the Compose Specification."""

import pytest

from orrery.project.env_file import interpolate, parse_env_file


@pytest.mark.parametrize(
    ("text", "expected", "unset"),
    [
        ("$SET ${SET}x $$SET $ 1$", "a ax $SET $ 1$", []),
        ("${EMPTY:-d} ${EMPTY-d} ${UNSET-d} ${SET:-$UNSET}", "d  d a", []),
        ("${EMPTY:+r} ${EMPTY+r} ${SET:+r} ${UNSET+r}", " r r ", []),
        ('${UNSET:-${SET}-{"k": 1}}', 'a-{"k": 1}', []),
        ("$UNSET${OTHER:?required}${SET?required}", "a", ["UNSET", "OTHER"]),
    ],
)
def test_interpolation(text, expected, unset):
    found = []
    assert interpolate(text, {"SET": "a", "EMPTY": ""}, found) == expected
    assert found == unset


@pytest.mark.parametrize("text", ["${", "${}", "${A B}", "${A:-" * 100 + "}" * 100, "$BIG" * 2000])
def test_invalid_or_excessive_interpolation_is_rejected(text):
    with pytest.raises(ValueError):
        interpolate(text, {"BIG": "x" * 1000}, [])


def test_env_file():
    text = '# A=0\nexport A = 1 # one\nB=\'$A\n#\'\nC="\\"$A\\n\\$A"\nD=x#y\n\nnot an assignment\nE=$SHELL\nF='
    expected = {"A": "1", "B": "$A\n#", "C": '"1\n$A', "D": "x#y", "E": "sh", "F": ""}
    assert parse_env_file(text, {"SHELL": "sh"}) == expected
