"""Limits garbage collection to the objects of one simulation."""

import contextlib
import gc
from collections.abc import Iterator

_isolated = False


@contextlib.contextmanager
def isolated_heap() -> Iterator[None]:
    """Freezes all existing objects and disables automatic collection. A nested block has no further effect.

    Inside the block, `gc.collect()` examines only the objects that the block has created. Older garbage is therefore
    not finalized at a step that depends on the process's history. Collecting it before the run instead would take
    longer than most runs in a large process, such as a test runner.
    """
    global _isolated
    if _isolated:
        yield
        return
    was_enabled = gc.isenabled()
    gc.disable()
    gc.freeze()
    _isolated = True
    try:
        yield
    finally:
        _isolated = False
        gc.unfreeze()
        if was_enabled:
            gc.enable()
