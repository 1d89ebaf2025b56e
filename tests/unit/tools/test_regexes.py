"""Detection of regular expressions with excessive backtracking. Each finding is confirmed by running it."""

import re
from pathlib import Path
from time import process_time

import pytest

from tools.regexes import expressions_in, find_superlinear_input, has_unsafe_possessive_group

SLOW = [
    (r"a*a*b", "match"),
    (r"\s*x|\s*,", "search"),
    (r"\s+$", "search"),
    (r"[^;]*;\s*name=", "search"),
    (r"(\w+)=", "search"),
    (r"\w++=", "search"),
    (r"[a-z]*[0-9a-f]*", "fullmatch"),
    (r"(?i)[a-f]*[A-Z]*!", "match"),
]
EXPONENTIAL = [(r"(a+)+b", "match"), (r"(a*b?)*c", "match"), (r"(a|ab|b)*c", "match")]
FAST = [
    (r"a*a*", "match"),
    (r"a*+a*b", "match"),
    (r"(?>a*)a*b", "match"),
    (r"[a-z]+(\.[a-z]+)*", "fullmatch"),
    (r"(?<!\w)\w+=", "search"),
    (r"^[^\n]*;\s*name=", "search"),
    (r"[a-z](?:[a-z0-9-]{0,61}[a-z0-9])?", "fullmatch"),
    (r"\s*(?:==|\(|\"(?:[^\"\\]|\\.)*\")", "match"),
    (r"\S+", "search"),
    (r"\w{1,64}+=", "search"),
    (r"(?>\w{1,64})=", "search"),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pattern", "use", "size"), [(*each, 500) for each in SLOW] + [(*each, 8) for each in EXPONENTIAL]
)
def test_backtracking_pattern_is_found_with_slow_input(pattern: str, use: str, size: int) -> None:
    text = find_superlinear_input(pattern, 0, use)
    assert text

    def took_s(times: int) -> float:
        began_s = process_time()
        getattr(re.compile(pattern), use)(text * times + "\0")
        return process_time() - began_s

    assert took_s(size * (8 if size > 8 else 2)) > 16 * min(took_s(size) for _ in range(5))


@pytest.mark.parametrize(("pattern", "use"), FAST)
def test_safe_patterns_are_not_flagged(pattern: str, use: str) -> None:
    assert find_superlinear_input(pattern, 0, use) is None


def test_patterns_and_uses_are_extracted_from_source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    Path("sample_of_regexes.py").write_text(
        """import re
from typing import Annotated
from msgspec import Meta
PART = "[a-z]+"
WHOLE = re.compile(rf"{PART}(,{PART})*", re.IGNORECASE)
FOUND = re.compile(rb"a+").search
Name = Annotated[str, Meta(description="A name.", pattern="^b$")]
def ask(text):
    return WHOLE.fullmatch(text), re.match(f"{text}c", text)
"""
    )
    assert sorted(expressions_in(Path("sample_of_regexes.py")), key=lambda each: each[0]) == [
        (5, "[a-z]+(,[a-z]+)*", re.IGNORECASE, "fullmatch"),
        (6, b"a+", 0, "search"),
        (7, "^b$", 0, "search"),
        (9, "xc", 0, "match"),
    ]


def test_possessive_groups_must_be_atomic() -> None:
    assert all(map(has_unsafe_possessive_group, [r"(?:e[0-9]+)?+", r"x|(y(a+b)*+)", r"(?>a(?:b|cd)++)*+"]))
    assert not any(map(has_unsafe_possessive_group, [r"(?>e[0-9]+)?+", r"a*+[bc]++.?+[^d]*+", r"(?>(?:ab)*)"]))
    assert re.fullmatch(r"1(?>e[0-9]++)?+", "1e") is None
