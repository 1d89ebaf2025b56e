"""Compose's interpolation and `.env` files. The expected values follow the Compose Specification."""

import pytest

from orrery.project.env_file import interpolate, parse_env_file
from orrery.project.file import parse_project
from plugin.errors import OperatorError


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


def load(tmp_path, text):
    (tmp_path / ".env").write_text(text)
    return parse_project('env_file = [".env"]', tmp_path / "orrery.toml", {"SET": "a", "EMPTY": ""})


def test_an_application_gets_whole_values_and_all_names(tmp_path):
    project = load(tmp_path, 'KEY=k3$vq9_x\nHASH="$2b$12$Abc"\nCOPY=${KEY}$SET$$SET\na.b-c=1\nURL=x${HOST}')
    assert project.loaded == {
        "KEY": "k3$vq9_x",
        "HASH": "$2b$12$Abc",
        "COPY": "k3$vq9_xa$SET",
        "a.b-c": "1",
        "URL": "x",
    }
    assert project.warnings == [f"{tmp_path}/.env, line 5: HOST is not set, so it is replaced with an empty string"]


@pytest.mark.parametrize("value", ["${UNSET?ask Ann}", "${EMPTY:?ask Ann}", "${UNSET:-${EMPTY:?ask Ann}}"])
def test_a_required_variable_must_be_set(value, tmp_path):
    with pytest.raises(OperatorError, match=r"line 3: \w+ is required: ask Ann"):
        load(tmp_path, f"A=${{EMPTY?}}\nB=${{SET:-${{UNSET:?}}}}\nC={value}")
