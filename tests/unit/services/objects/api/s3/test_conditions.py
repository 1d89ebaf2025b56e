import pytest
from hypothesis import given

from services.objects.api.s3.conditions import ConditionVerdict, evaluate_preconditions, write_condition
from services.objects.errors import S3Error
from services.objects.metadata.interface import ALWAYS, WriteCondition
from services.objects.metadata.versions import check_condition
from services.objects.records import Version
from tests.unit.mutations import mutations_of

VERSION = Version(modified_ms=1_000_000_500, owner="", etag="abc")
BEFORE = "Mon, 12 Jan 1970 13:46:39 GMT"
AT = "Mon, 12 Jan 1970 13:46:40 GMT"
GO_ON = ConditionVerdict.GO_ON
NOT_MODIFIED = ConditionVerdict.NOT_MODIFIED
FAILED = ConditionVerdict.FAILED


@pytest.mark.parametrize(
    ("headers", "verdict"),
    [
        ({}, GO_ON),
        ({"if-match": '"abc"'}, GO_ON),
        ({"if-match": "abc"}, GO_ON),
        ({"if-match": '"x", "abc"'}, GO_ON),
        ({"if-match": '"x"'}, FAILED),
        ({"if-none-match": '"abc"'}, NOT_MODIFIED),
        ({"if-none-match": "*"}, NOT_MODIFIED),
        ({"if-none-match": '"x"'}, GO_ON),
        ({"if-modified-since": BEFORE}, GO_ON),
        ({"if-modified-since": AT}, NOT_MODIFIED),
        ({"if-unmodified-since": BEFORE}, FAILED),
        ({"if-unmodified-since": AT}, GO_ON),
        ({"if-modified-since": "yesterday"}, GO_ON),
        # ETag conditions take precedence over date conditions.
        ({"if-match": '"abc"', "if-unmodified-since": BEFORE}, GO_ON),
        ({"if-none-match": '"x"', "if-modified-since": AT}, GO_ON),
        ({"if-match": '"x"', "if-none-match": '"abc"'}, FAILED),
    ],
)
def test_read_condition_precedence(headers: dict[str, str], verdict: ConditionVerdict) -> None:
    assert evaluate_preconditions(headers, VERSION) is verdict


@pytest.mark.parametrize(("header", "value"), [("If-None-Match", "*"), ("If-Match", '"x"')])
def test_a_failed_write_names_its_condition(header: str, value: str) -> None:
    with pytest.raises(S3Error) as caught:
        check_condition(write_condition({header.lower(): value}), VERSION)
    assert caught.value.details == {"Condition": header}


def test_conditions_of_writes() -> None:
    assert write_condition({}) is ALWAYS
    assert write_condition({"if-none-match": "*"}) == WriteCondition(differs="*")
    assert write_condition({"if-match": '"abc"'}) == WriteCondition(matches="abc")
    sized = {"x-amz-if-match-size": "5", "x-amz-if-match-last-modified-time": AT}
    assert write_condition(sized) == WriteCondition(size=5, modified_ms=1_000_000_000)
    for wrong in ({"if-match": '"a", "b"'}, {"x-amz-if-match-size": "-5"}, {"x-amz-if-match-last-modified-time": "x"}):
        with pytest.raises(S3Error):
            write_condition(wrong)


@given(mutations_of(AT.encode(), b'"abc", W/"x"', b"12"))
def test_mutated_condition_is_evaluated_or_rejected(value: bytes) -> None:
    text = value.decode("latin-1")
    for name in ("if-match", "if-none-match", "if-modified-since", "if-unmodified-since"):
        assert evaluate_preconditions({name: text}, VERSION) in ConditionVerdict
    for name in ("if-match", "x-amz-if-match-size", "x-amz-if-match-last-modified-time"):
        try:
            write_condition({name: text})
        except S3Error:
            pass
