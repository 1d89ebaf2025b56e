"""The decoding and nesting of Query parameters."""

from contextlib import suppress
from random import Random
from urllib.parse import parse_qsl

import pytest

from cluster.aws.protocols import PARAMETERS_MAX, STRAY_PERCENTS_MAX, AwsError, parse_form
from cluster.aws.query import DEPTH_MAX, nest_parameters


def test_forms_are_decoded_as_by_the_standard_library():
    random = Random(1)
    pieces = [*"%%%==&+ \t\r\n_\\aF34é€\0", "%C3", "%a9", "%C3%A9", "%3D", "%25", "%0A", "%2B", "%26"]
    texts = ["".join(random.choices(pieces, k=random.randrange(10))) for _ in range(20_000)]
    for text in [*texts, "&" * (PARAMETERS_MAX - 1), "&" * PARAMETERS_MAX]:
        try:
            expected = parse_qsl(text, keep_blank_values=True, errors="strict", max_num_fields=PARAMETERS_MAX)
        except ValueError:
            with pytest.raises(AwsError):
                parse_form(text)
        else:
            assert parse_form(text) == expected, text


def test_unencoded_percent_signs_are_limited():
    assert parse_form("a=" + "%" * STRAY_PERCENTS_MAX) == [("a", "%" * STRAY_PERCENTS_MAX)]
    with pytest.raises(AwsError, match="percent signs"):
        parse_form("a=%" + "%" * STRAY_PERCENTS_MAX)


def test_members_become_lists_and_entries_become_dicts():
    form = (
        "Action=A&To.member.10=c&To.member.2=b&To.member.1=a&Empty=&Body.Text.Data=t&Map.entry.1.key=member"
        "&Map.entry.1.value=v&Batch.member.1.Fields.entry.1.Name=a.b&Batch.member.1.Fields.entry.1.Value.Type=String"
    )
    assert nest_parameters(dict(parse_form(form))) == {
        "Action": "A",
        "To": ["a", "b", "c"],
        "Empty": "",
        "Body": {"Text": {"Data": "t"}},
        "Map": {"member": "v"},
        "Batch": [{"Fields": {"a.b": {"Type": "String"}}}],
    }


@pytest.mark.parametrize(
    "form",
    [
        "A=1&A.B=2",
        "A.B=2&A=1",
        "A.member=1",
        "A.member.x=1",
        "A.member.1=1&A.B=2",
        "A.entry.1.value=1",
        "A.entry.1.key=k&A.entry.2.key=k",
        "A" + ".A" * DEPTH_MAX + "=1",
    ],
)
def test_malformed_names_are_rejected(form):
    with pytest.raises(AwsError, match="The parameter 'A"):
        nest_parameters(dict(parse_form(form)))


def test_random_names_raise_only_aws_errors():
    random = Random(2)
    parts = ["A", "member", "entry", "1", "2", "key", "value", "Name", "Value", ""]
    for _ in range(3000):
        names = [".".join(random.choices(parts, k=random.randint(1, 5))) for _ in range(random.randint(1, 4))]
        with suppress(AwsError):
            assert set(nest_parameters(dict.fromkeys(names, "v"))) == {name.partition(".")[0] for name in names}
