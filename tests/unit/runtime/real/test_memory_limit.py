import signal
import subprocess
import sys

import pytest

PROGRAM = """
import ctypes, sys
from runtime.real.memory_limit import MemoryLimit

limit = MemoryLimit(200 << 20, sys.stdout, "first", sys.argv[1])
limit.set_message(b"second")
data = b"x" * (int(sys.argv[2]) << 20)
if len(data) > 200 << 20:
    ctypes.PyDLL(None).sleep(60)  # This call holds the GIL.
limit.close()
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the monitor reads /proc")
@pytest.mark.parametrize(("size_mib", "code", "output"), [(10, 0, b""), (300, -signal.SIGKILL, b"second\n")])
def test_a_process_is_killed_only_above_its_limit(tmp_path, size_mib, code, output):
    (directory := tmp_path / "temporary").mkdir()
    done = subprocess.run([sys.executable, "-c", PROGRAM, directory, str(size_mib)], capture_output=True, check=False)
    assert (done.returncode, done.stdout, done.stderr, directory.exists()) == (code, output, b"", not code)
