from contextlib import suppress

import pytest

from runtime.real import resident_memory


@pytest.mark.parametrize(("objects", "expected"), [(100_000, [400, 900, 400]), (10_000_000, [])])
async def test_garbage_is_collected_when_large_buffers_have_doubled_the_memory(monkeypatch, objects, expected):
    sizes_mib = [100, 300, 400, 400, 700, 900, 900, 100, 300, 400, 50]
    collected_at_mib = []
    read_mib = []

    def private_bytes():
        if not sizes_mib:
            raise EOFError
        read_mib.append(sizes_mib.pop(0))
        return read_mib[-1] << 20

    monkeypatch.setattr(resident_memory.sys, "getallocatedblocks", lambda: objects)
    monkeypatch.setattr(resident_memory, "GROWTH_CHECK_S", 0)
    monkeypatch.setattr(resident_memory, "_private_bytes", private_bytes)
    monkeypatch.setattr(resident_memory, "_release", lambda: collected_at_mib.append(read_mib[-1]))
    with suppress(EOFError):
        await resident_memory.collect_after_growth()
    assert collected_at_mib == expected
