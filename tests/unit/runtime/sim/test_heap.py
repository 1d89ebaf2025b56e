import gc
import weakref

from runtime.sim.heap import isolated_heap


class Cycle:
    def __init__(self) -> None:
        self.itself = self


def test_collection_frees_only_objects_created_in_the_block() -> None:
    cycle = Cycle()
    older = weakref.ref(cycle)
    with isolated_heap():
        del cycle
        newer = weakref.ref(Cycle())
        assert not gc.isenabled()
        gc.collect()
        assert older() is not None
        assert newer() is None
    assert gc.isenabled()
    assert gc.get_freeze_count() == 0


def test_nested_block_neither_freezes_nor_unfreezes() -> None:
    with isolated_heap():
        garbage = weakref.ref(Cycle())
        with isolated_heap():
            gc.collect()
            assert garbage() is None
        assert gc.get_freeze_count() > 0
        assert not gc.isenabled()
