"""A member records its fixed settings only after another member has confirmed them."""

from contextlib import closing

import pytest

from cluster.service.fixed_settings import FILE, FixedSettings, record_fixed_settings
from net.rpc.factories import create_channel, create_server, listen
from runtime.process import FatalError
from runtime.real import EventLoopNet, RealDisk, SystemRandomness
from tests.unit.free_ports import free_port

VALUES = {"x.shards": 3, "x.nodes": ("node 1", "node\u00a02")}


def connect(address):
    return create_channel(address, net=EventLoopNet(), random=SystemRandomness())


@pytest.mark.parametrize(
    ("peer", "is_recorded"), [(VALUES, True), (None, False), ({"y.shards": 3}, False)], ids=["same", "0.4", "foreign"]
)
async def test_only_the_same_values_confirm(tmp_path, peer, is_recorded):
    server = create_server(net=EventLoopNet())
    for name in ("own", "peer"):
        (tmp_path / name).mkdir()
    with closing(RealDisk(str(tmp_path / "own"))) as own, closing(RealDisk(str(tmp_path / "peer"))) as theirs:
        if peer is not None:
            other = FixedSettings(peer, theirs, list, connect)
            other.register_rpc(server)
            await other.open({})
        port = await listen(server, f"127.0.0.1:{free_port()}")
        try:
            await FixedSettings(VALUES, own, lambda: [f"127.0.0.1:{port}"], connect).open({})
        finally:
            await server.stop(0)
        assert (await own.read(FILE) != b"{}") is is_recorded


@pytest.mark.parametrize("content", [b"", b"[]", b'{"x.shards": 4}', b'{"shards": 3}', b'{"x.nodes": [1, "a"]}'])
async def test_a_damaged_or_different_record_is_not_overwritten(tmp_path, content):
    (tmp_path / FILE).write_bytes(content)
    with closing(RealDisk(str(tmp_path))) as disk, pytest.raises(FatalError, match=FILE):
        await FixedSettings(VALUES, disk, list, connect).open({})
    assert (tmp_path / FILE).read_bytes() == content


async def test_the_order_of_a_recorded_list_does_not_matter(tmp_path):
    with closing(RealDisk(str(tmp_path))) as disk:
        await record_fixed_settings(disk, {"x.nodes": ["b", "a"]})
        await FixedSettings({"x.nodes": ("a", "b")}, disk, list, connect).open({})
        with pytest.raises(FatalError, match=r"x\.nodes"):
            await FixedSettings({"x.nodes": ("a", "c")}, disk, list, connect).open({})


async def test_a_partial_record_is_enforced_and_then_completed(tmp_path):
    with closing(RealDisk(str(tmp_path))) as disk:
        await record_fixed_settings(disk, {"x.shards": 3})
        with pytest.raises(FatalError, match="records 3"):
            await FixedSettings(VALUES | {"x.shards": 4}, disk, list, connect).open({})
        await FixedSettings(VALUES, disk, list, connect).open({})
        with pytest.raises(FatalError, match=r"x\.nodes"):
            await FixedSettings(VALUES | {"x.nodes": ()}, disk, list, connect).open({})


async def test_a_record_that_a_crash_interrupted_is_written_again(tmp_path):
    (tmp_path / f"{FILE}.new").write_bytes(b'{"x.shards": 4, "x.no')
    with closing(RealDisk(str(tmp_path))) as disk:
        for _ in range(2):
            await FixedSettings(VALUES, disk, list, connect).open({})
    assert [path.name for path in tmp_path.iterdir()] == [FILE]


async def test_a_partial_record_is_enforced_on_other_members(tmp_path):
    server = create_server(net=EventLoopNet())
    for name in ("own", "peer"):
        (tmp_path / name).mkdir()
    with closing(RealDisk(str(tmp_path / "own"))) as own, closing(RealDisk(str(tmp_path / "peer"))) as theirs:
        await record_fixed_settings(theirs, {"x.shards": 3})
        restored = FixedSettings(VALUES, theirs, lambda: [f"127.0.0.1:{free_port()}"], connect)
        restored.register_rpc(server)
        await restored.open({})
        port = await listen(server, f"127.0.0.1:{free_port()}")
        try:
            with pytest.raises(FatalError, match="must be the same"):
                await FixedSettings(VALUES | {"x.shards": 4}, own, lambda: [f"127.0.0.1:{port}"], connect).open({})
        finally:
            await server.stop(0)


async def test_stored_groups_determine_the_values_only_without_a_record(tmp_path):
    def unreachable():
        return [f"127.0.0.1:{free_port()}"]

    with closing(RealDisk(str(tmp_path))) as disk:
        for stored in (2, 4):
            with pytest.raises(FatalError, match=f"it is 3, but the data directory was used with {stored}"):
                await FixedSettings(VALUES, disk, unreachable, connect).open({"x.shards": stored})
        assert not await disk.exists(FILE)
        await FixedSettings(VALUES, disk, unreachable, connect).open({"x.shards": 3})
        assert await disk.read(FILE) == b'{"x.shards":3}'
        await FixedSettings(VALUES, disk, unreachable, connect).open({"x.shards": 2})
