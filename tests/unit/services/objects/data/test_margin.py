"""A stripe that lacks shards is held to what its placement would have survived, and to no more."""

import pytest

from services.objects.data.margin import Margin, margin
from services.objects.records import Drive


@pytest.mark.parametrize(
    ("nodes", "zones", "data_shards", "lacking", "expected"),
    [
        ("aabbcc", "aabbcc", 4, (), Margin.ENOUGH),
        ("aabbcc", "aabbcc", 4, (0,), Margin.DRIVE),
        ("aabbcc", "aabbcc", 4, (0, 1), Margin.NONE),
        ("aabbcc", "aabbcc", 6, (), Margin.ENOUGH),
        ("abc", "abc", 1, (0,), Margin.ENOUGH),
        ("aab", "aab", 1, (2,), Margin.DRIVE),
        ("abcdef", "abcdef", 4, (0,), Margin.ENOUGH),
        ("abcdef", "xxyyzz", 4, (0,), Margin.DRIVE),
        ("aabcde", "xxxyyy", 4, (5,), Margin.DRIVE),
        ("aaaaaa", "aaaaaa", 4, (0,), Margin.ENOUGH),
    ],
)
def test_margin(nodes: str, zones: str, data_shards: int, lacking: tuple[int, ...], expected: Margin) -> None:
    drives = [
        Drive(number=number, id=bytes(16), node=node, zone=zone, capacity_bytes=1)
        for number, (node, zone) in enumerate(zip(nodes, zones, strict=True))
    ]
    assert margin(drives, data_shards, lacking) is expected
