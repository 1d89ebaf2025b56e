from collections.abc import AsyncIterator

from hypothesis import given
from hypothesis import strategies as st

from net.s3.client.bucket import ListedObject
from services.objects.operations.mirror.copying import PART_BYTES_MIN, PARTS_MAX, etag_derived_part_size
from services.objects.operations.mirror.mirroring import merge_listings

KEYS = st.sets(st.text(max_size=3), max_size=20)


async def listed(keys: set[str]) -> AsyncIterator[ListedObject]:
    for key in sorted(keys, key=lambda key: key.encode("utf-8", "surrogatepass")):
        yield ListedObject(key, 0, "", 0.0)


@given(KEYS, KEYS)
async def test_merged_listing_pairs_each_key_once(source: set[str], target: set[str]) -> None:
    pairs = [
        (ours and ours.key, theirs and theirs.key)
        async for ours, theirs in merge_listings(listed(source), listed(target))
    ]
    assert len(pairs) == len(source | target)
    assert set(pairs) == {(key if key in source else None, key if key in target else None) for key in source | target}


@given(st.integers(0, 5 << 40), st.text(max_size=40))
def test_part_size_respects_s3_limits(size: int, etag: str) -> None:
    part = etag_derived_part_size(size, etag)
    assert part >= PART_BYTES_MIN
    assert -(-size // part) <= PARTS_MAX


def test_part_size_depends_on_etag() -> None:
    sizes = {etag_derived_part_size(1 << 30, str(version)) for version in range(100)}
    assert len(sizes) > 98
