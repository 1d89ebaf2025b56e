"""The validation of message attributes."""

from contextlib import suppress
from random import Random

import pytest

from cluster.aws.protocols import AwsError
from services.notifications.sns.attributes import attributes_size, parse_attributes

TEXT = {"DataType": "String", "StringValue": "é"}


def test_names_types_and_decoded_values_count_towards_the_size():
    attributes = parse_attributes({"a": TEXT, "b.c": {"DataType": "Binary.png", "BinaryValue": "AAE="}})
    assert attributes == {"a": ("String", "é"), "b.c": ("Binary.png", b"\0\1")}
    assert attributes_size(attributes) == (1 + 6 + 2) + (3 + 10 + 2)


@pytest.mark.parametrize(
    ("name", "entry", "message"),
    [
        ("", TEXT, "must not be empty"),
        ("a" * 257, TEXT, "less than 256 bytes"),
        (".a", TEXT, "starting with"),
        ("a.", TEXT, "ending with"),
        ("a..b", TEXT, "successive"),
        ("a^", TEXT, "'#x5E'"),
        ("a", {"StringValue": "v"}, "'publishBatchRequestEntries.2.member.messageAttributes.a.member.dataType'"),
        ("a", TEXT | {"DataType": "String."}, "invalid message attribute type"),
        ("a", TEXT | {"DataType": "Binary"}, "must use field 'Binary'"),
        ("a", TEXT | {"DataType": "Number"}, "Could not cast"),
        ("a", TEXT | {"StringValue": ""}, "non-empty"),
        ("a", {"DataType": "Binary", "BinaryValue": "é"}, "Base64"),
    ],
)
def test_invalid_attributes_are_rejected(name, entry, message):
    with pytest.raises(AwsError, match=message):
        parse_attributes({name: entry}, 2)


def test_random_entries_raise_only_aws_errors():
    random = Random(1)
    values = ["", "String", "Number", "Binary", "1", "AAE=", ["x"], {"x": "y"}]
    for _ in range(2000):
        entry = {key: random.choice(values) for key in random.sample(["DataType", "StringValue", "BinaryValue"], 2)}
        with suppress(AwsError):
            assert attributes_size(parse_attributes({"a": random.choice([entry, entry, *values])})) > 7
