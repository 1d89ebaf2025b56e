"""The choice between tantivy and the simulated index."""

from contextlib import closing
from pathlib import Path

import pytest

from runtime.real import real_runtime
from runtime.wait_for_space import WaitForSpaceDisk
from services.search.engine.real.index import TantivyIndexes
from services.search.main import create_indexes


@pytest.mark.parametrize("has_quota", [False, True])
def test_real_disk_gets_tantivy(tmp_path: Path, has_quota: bool) -> None:
    runtime = real_runtime(str(tmp_path), room_file=str(tmp_path / "quota") if has_quota else "")
    with closing(runtime.disk), closing(create_indexes(runtime.disk)) as indexes:
        assert isinstance(indexes, TantivyIndexes)


def test_wrapped_real_disk_is_rejected(tmp_path: Path) -> None:
    with closing(real_runtime(str(tmp_path)).disk) as disk, pytest.raises(TypeError, match="WaitForSpaceDisk"):
        create_indexes(WaitForSpaceDisk(disk))
