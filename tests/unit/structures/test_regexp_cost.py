import pytest

from services.search.engine.term_matching import regexp_matcher
from services.search.errors import SearchError
from services.search.mapping.patterns import Pattern
from services.telemetry.promql.literals import compile_pattern


@pytest.mark.parametrize("compile_with_re2", [regexp_matcher, Pattern, compile_pattern])
def test_every_caller_of_re2_limits_optional_items(compile_with_re2):
    compile_with_re2(r"(?:\?)" + "a{0,1000}" * 4)
    with pytest.raises((ValueError, SearchError), match="5000 optional"):
        compile_with_re2("a{0,1000}" * 5 + "a?")
