"""pytest reads the bytecode that warm_caches.py writes through its private interface."""

import os
import subprocess
import sys
from pathlib import Path

from tests.unit.warm_caches import cache_test


def test_pytest_uses_the_cached_module_and_explains_its_assertions(tmp_path: Path) -> None:
    module = tmp_path / "test_sample.py"
    module.write_text("def test_sum():\n    one = 1\n    assert one + one == 3\n")
    cache_test(module)
    (cached,) = tmp_path.glob("__pycache__/*")
    written = cached.stat()
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(
        [sys.executable, "-m", "pytest"], cwd=tmp_path, env=environment, capture_output=True, text=True
    )
    assert "assert (1 + 1) == 3" in done.stdout
    assert list(tmp_path.glob("__pycache__/*")) == [cached]
    assert (cached.stat().st_ino, cached.stat().st_mtime_ns) == (written.st_ino, written.st_mtime_ns)
