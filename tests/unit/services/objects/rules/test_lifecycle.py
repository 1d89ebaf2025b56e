from datetime import UTC, datetime
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.objects import ListedVersion
from services.objects.records import Bucket, InlineData, Upload, Version
from services.objects.rules.expiry import ExpiredVersion, LifecycleEvaluator
from services.objects.rules.lifecycle import (
    DAY_MS,
    SETTING,
    add_missing_rule_ids,
    expiration_header,
    parse_lifecycle,
    with_effective_statuses,
)

NOW_MS = 100 * DAY_MS
DAYS_1 = "<Expiration><Days>1</Days></Expiration>"


def rule(
    actions: str = DAYS_1, *, where: str = "<Prefix>logs/</Prefix>", name: str = "r", status: str = "Enabled"
) -> str:
    return f"<Rule><ID>{name}</ID>{where}<Status>{status}</Status>{actions}</Rule>"


def document(*rules: str) -> bytes:
    return f"<LifecycleConfiguration>{''.join(rules)}</LifecycleConfiguration>".encode()


def noncurrent(days: int, newer: int = 0) -> str:
    kept = f"<NewerNoncurrentVersions>{newer}</NewerNoncurrentVersions>" if newer else ""
    return f"<NoncurrentVersionExpiration><NoncurrentDays>{days}</NoncurrentDays>{kept}</NoncurrentVersionExpiration>"


def tag(key: str, value: str) -> str:
    return f"<Tag><Key>{key}</Key><Value>{value}</Value></Tag>"


@pytest.mark.parametrize(
    ("broken", "code"),
    [
        (document(), ErrorCode.MALFORMED_XML),
        (document(rule(status="enabled")), ErrorCode.MALFORMED_XML),
        (document(rule(where="")), ErrorCode.MALFORMED_XML),
        (document(rule(where="<Prefix/><Filter/>")), ErrorCode.MALFORMED_XML),
        (document(rule("<Expiration/>")), ErrorCode.MALFORMED_XML),
        (document(rule("<Expiration><Days>1</Days><Date>2030-01-01</Date></Expiration>")), ErrorCode.MALFORMED_XML),
        (document(rule("<Expiration><Days>one</Days></Expiration>")), ErrorCode.MALFORMED_XML),
        (document(rule("<Expiration><Days>0</Days></Expiration>")), ErrorCode.INVALID_ARGUMENT),
        (document(rule("<Expiration><Date>2030-01-01T01:00:00Z</Date></Expiration>")), ErrorCode.INVALID_ARGUMENT),
        (document(rule("")), ErrorCode.INVALID_ARGUMENT),
        (document(rule(name="r" * 256)), ErrorCode.INVALID_ARGUMENT),
        (document(rule(), rule()), ErrorCode.INVALID_ARGUMENT),
        (document(rule(noncurrent(1, newer=101))), ErrorCode.INVALID_ARGUMENT),
        (document(rule("<Transition><Days>1</Days></Transition>")), ErrorCode.MALFORMED_XML),
    ],
)
def test_invalid_rules_are_rejected(broken: bytes, code: ErrorCode) -> None:
    with pytest.raises(S3Error) as raised:
        parse_lifecycle(broken)
    assert raised.value.code is code


def test_rules_without_an_id_get_one() -> None:
    named = parse_lifecycle(add_missing_rule_ids(document(rule(name=""), rule(name=""), rule(name="mine"))))
    assert len({each.id for each in named}) == 3
    assert named[2].id == "mine"
    assert {(each.prefix, each.days) for each in named} == {("logs/", 1)}


NUMBERS = st.integers(-1, 3).map(str)
ELEMENTS = st.sampled_from(["Expiration", "Days", "Date", "Filter", "And", "Tag", "Prefix", "Key", "Status"])


@given(st.recursive(NUMBERS, lambda inner: st.tuples(ELEMENTS, inner).map(lambda e: f"<{e[0]}>{e[1]}</{e[0]}>")))
def test_arbitrary_rule_is_parsed_or_rejected(inner: str) -> None:
    try:
        add_missing_rule_ids(document(rule(inner)))
    except S3Error:
        pass


def version(age_days: float, *, number: int = 1, size: int = 10, tags: dict[str, str] | None = None) -> Version:
    modified_ms = NOW_MS - round(age_days * DAY_MS)
    return Version(
        id=number, modified_ms=modified_ms, owner="o", size=size, etag="e", content=InlineData(b""), tags=tags or {}
    )


def marker(age_days: float, number: int = 1) -> Version:
    return Version(id=number, modified_ms=NOW_MS - round(age_days * DAY_MS), owner="o")


def expired(*rules: str, **keys: list[Version]) -> list[tuple[str, int, bool]]:
    """Returns the versions that expire. Each key's versions are given newest first."""
    expiry = LifecycleEvaluator(parse_lifecycle(document(*rules)), NOW_MS, DAY_MS)
    found: list[ExpiredVersion] = []
    for key, versions in sorted(keys.items()):
        listed = [ListedVersion(key, each, is_latest=position == 0) for position, each in enumerate(versions)]
        # A page may end anywhere.
        for each in listed:
            found += expiry.expired_versions([each])
    found += expiry.finish()
    return [(each.key, each.version.id, each.is_present) for each in found]


ALL = "<Filter/>"


def test_current_versions_expire_by_age_at_midnight() -> None:
    assert expired(rule(where=ALL), a=[version(1)], b=[version(0.5)], c=[version(1.5)]) == [
        ("a", 1, True),
        ("c", 1, True),
    ]
    assert expired(rule(where="<Prefix>b</Prefix>"), a=[version(9)], b=[version(9)]) == [("b", 1, True)]
    assert expired(rule(where=ALL, status="Disabled"), a=[version(9)]) == []


def test_current_versions_expire_by_date() -> None:
    past = "1970-04-01"
    future = "1970-05-01"
    for date, count in ((past, 1), (future, 0)):
        assert len(expired(rule(f"<Expiration><Date>{date}</Date></Expiration>", where=ALL), a=[version(0)])) == count


def test_filters_match_tags_and_sizes() -> None:
    huck = {"huck": "finn", "tom": "sawyer"}
    tom = {"tom": "sawyer"}
    both = f"<Filter><And><Prefix>a</Prefix>{tag('tom', 'sawyer')}{tag('huck', 'finn')}</And></Filter>"
    assert expired(rule(where=both), a1=[version(9, tags=huck)], a2=[version(9, tags=tom)]) == [("a1", 1, True)]
    large = "<Filter><ObjectSizeGreaterThan>10</ObjectSizeGreaterThan></Filter>"
    assert expired(rule(where=large), a=[version(9, size=10)], b=[version(9, size=11)]) == [("b", 1, True)]
    small = "<Filter><ObjectSizeLessThan>11</ObjectSizeLessThan></Filter>"
    assert expired(rule(where=small), a=[version(9, size=10)], b=[version(9, size=11)]) == [("a", 1, True)]


def test_noncurrent_age_counts_from_replacement() -> None:
    versions = [version(1, number=4), version(3, number=3), version(9, number=2), version(10, number=1)]
    assert expired(rule(noncurrent(3), where=ALL), a=versions) == [("a", 2, False), ("a", 1, False)]
    assert expired(rule(noncurrent(1, newer=2), where=ALL), a=versions) == [("a", 1, False)]


def test_delete_marker_expires_when_it_is_the_only_version() -> None:
    lonely = "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"
    keys: dict[str, Any] = {"a": [marker(0, 2), version(0)], "b": [marker(0)], "c": [marker(5)]}
    assert expired(rule(lonely, where=ALL), **keys) == [("b", 1, False), ("c", 1, False)]
    assert expired(rule(where=ALL), **keys) == [("c", 1, False)]


def test_uploads_are_aborted_by_age() -> None:
    abort = (
        "<AbortIncompleteMultipartUpload><DaysAfterInitiation>2</DaysAfterInitiation></AbortIncompleteMultipartUpload>"
    )
    expiry = LifecycleEvaluator(parse_lifecycle(document(rule(abort))), NOW_MS, DAY_MS)
    begun = [("logs/a", 3), ("logs/b", 1), ("other", 3)]
    uploads = [
        Upload(id=key.encode(), key=key, started_ms=NOW_MS - days * DAY_MS, template=version(days))
        for key, days in begun
    ]
    assert [upload.key for upload in expiry.expired_uploads(uploads)] == ["logs/a"]


def test_expiration_header_names_earliest_rule() -> None:
    later = rule("<Expiration><Days>9</Days></Expiration>", where=ALL, name="later")
    settings = {SETTING: document(later, rule(name="next day"))}
    bucket = Bucket(name="b", number=1, owner="o", created_ms=0, settings=settings)
    written = version(0.5)
    expected = datetime.fromtimestamp((NOW_MS + DAY_MS) / 1000, UTC).strftime("%a, %d %b %Y 00:00:00 GMT")
    header = {"x-amz-expiration": f'expiry-date="{expected}", rule-id="next%20day"'}
    assert expiration_header(bucket, "logs/a", written) == header
    assert "later" in expiration_header(bucket, "a", written)["x-amz-expiration"]
    assert expiration_header(Bucket(name="b", number=1, owner="o", created_ms=0), "a", written) == {}


@pytest.mark.parametrize("prefix", ["draft ", " ", " a"])
@pytest.mark.parametrize("where", ["<Prefix>{}</Prefix>", "<Filter><Prefix>{}</Prefix></Filter>"])
def test_white_space_is_part_of_a_prefix(prefix: str, where: str) -> None:
    (parsed,) = parse_lifecycle(add_missing_rule_ids(document(rule(where=where.format(prefix)))))
    assert (parsed.prefix, parsed.is_enabled) == (prefix, True)


@pytest.mark.parametrize(
    "mistaken",
    [
        rule(where="<Filter><prefix>logs/</prefix></Filter>"),
        rule(where="<Filter>logs/</Filter>"),
        rule(where='<Filter Prefix="logs/"/>'),
        rule(where='<Filter/><tag Key="a" Value="b"/>'),
        rule(where="<Filter><prefix> </prefix></Filter>"),
        rule(where="<Filter/>" + tag("a", "b")),
        rule(where=f"<Filter><And><Tags>{tag('a', 'b')}</Tags></And></Filter>"),
        rule(where="<Filter/><Filter><Prefix>logs/</Prefix></Filter>"),
        rule(where="<Prefix><Value>logs/</Value></Prefix>"),
        rule(where="<Filter><Prefix>a/</Prefix><And><Prefix>bb/</Prefix></And></Filter>"),
        rule(noncurrent(1, 3).replace("NewerNoncurrentVersions", "NewerNoncurrentVersion")),
    ],
)
def test_a_rule_with_ignored_content_is_rejected_and_does_not_run_if_stored(mistaken: str) -> None:
    with pytest.raises(S3Error) as caught:
        add_missing_rule_ids(document(mistaken))
    assert caught.value.code is ErrorCode.MALFORMED_XML
    assert [each.is_enabled for each in parse_lifecycle(document(mistaken, rule(name="other")))] == [False, True]


def test_a_stored_rule_that_does_not_run_is_reported_as_disabled() -> None:
    valid = rule(name="other")
    where = "<Filter><prefix>logs/</prefix></Filter>"
    assert with_effective_statuses(document(valid)) == document(valid)
    reported = with_effective_statuses(document(rule(where=where), valid)).decode()
    assert rule(where=where, status="Disabled") + valid in reported


def test_an_empty_unknown_element_is_accepted() -> None:
    (parsed,) = parse_lifecycle(add_missing_rule_ids(document(rule(DAYS_1 + "<DelMarkerExpiration/>"))))
    assert parsed.is_enabled


def test_all_size_limits_of_a_filter_apply() -> None:
    limits = "<ObjectSizeGreaterThan>{}</ObjectSizeGreaterThan><ObjectSizeLessThan>{}</ObjectSizeLessThan>"
    (parsed,) = parse_lifecycle(
        document(rule(where=f"<Filter>{limits.format(5, 6)}<And>{limits.format(1, 9)}</And></Filter>"))
    )
    assert (parsed.size_above, parsed.size_below) == (5, 6)
