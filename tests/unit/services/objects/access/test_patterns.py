import time
from fnmatch import fnmatchcase

from hypothesis import given
from hypothesis import strategies as st

from services.objects.access.patterns import compile_wildcard, escape_wildcards


@given(st.text(alphabet="ab*?\n", max_size=12), st.text(alphabet="ab\n", max_size=12))
def test_patterns_match_like_fnmatch(pattern: str, text: str) -> None:
    assert bool(compile_wildcard(pattern)(text)) == fnmatchcase(text, pattern)


@given(st.text(alphabet="ab*?${}", max_size=12), st.text(alphabet="ab*?${}", max_size=12))
def test_escaped_literal_matches_only_itself(text: str, other: str) -> None:
    assert compile_wildcard(escape_wildcards(text))(text)
    assert bool(compile_wildcard(escape_wildcards(text))(other)) == (text == other)


def test_case_can_be_ignored() -> None:
    assert compile_wildcard("s3:get*", ignores_case=True)("s3:GetObject")
    assert not compile_wildcard("s3:get*")("s3:GetObject")


def test_pathological_pattern_matches_quickly() -> None:
    began = time.process_time()
    assert not compile_wildcard("*a" * 500 + "b")("a" * 1024)
    assert time.process_time() - began < 1


def test_long_patterns_are_cached_within_a_memory_limit() -> None:
    assert compile_wildcard("a*") is compile_wildcard("a*")
    first = compile_wildcard("a" * 3000)
    assert compile_wildcard("a" * 3000) is first
    for number in range(20):
        compile_wildcard(f"{number}" + "*" * (1 << 20))
    assert compile_wildcard("a" * 3000) is not first
