import encodings

import pytest

from services.notifications.mail.envelope import parse_path


@pytest.mark.parametrize(
    ("argument", "address", "parameters"),
    [
        ("<a+b@x.test> SIZE=1", "a+b@x.test", "SIZE=1"),
        (" a@x.test BODY=7BIT", "a@x.test", "BODY=7BIT"),
        ("< a..b.@x >", "a..b.@x", ""),
        ("<>", "<>", ""),
        ("<postmaster>", "postmaster", ""),
        ("<@relay,@other:c@[IPv6:::1]>", "c@[IPv6:::1]", ""),
        ('<"a"@x>', "a@x", ""),
        ('<"a \\">"@x>', '"a \\">"@x', ""),
        ("<ü@bücher.test>", "ü@bücher.test", ""),
        ("<=?utf-8?b?w7w=?=@x>", "ü@x", ""),
        ("<=?utf-8?b?w7w=?= =?utf-8?q?a?=@x>", "üa@x", ""),
        ("<=?utf-8?q?a=40b?=@x>", '"a@b"@x', ""),
        ("<x=?utf-8?q?a?=@x>", "x=?utf-8?q?a?=@x", ""),
    ],
)
def test_valid_paths(argument, address, parameters):
    assert parse_path(argument) == (address, parameters)


@pytest.mark.parametrize(
    "argument",
    [
        "<a@",
        "<=?utf-8?q??=@c>",
        "<a@b:25>",
        "a@b:25",
        "<a@b@c>",
        "<a b@c>",
        "<a@b.>",
        "<é?=(,(,>",
        "<=?utf-8?q?a=0Ab?=@c>",
    ],
)
def test_malformed_paths(argument):
    assert parse_path(argument) is None


def test_an_unknown_charset_is_not_cached():
    assert parse_path("<=?unknown1?q?a?=@b>") == ("a@b", "")
    assert "unknown1" not in encodings._cache
