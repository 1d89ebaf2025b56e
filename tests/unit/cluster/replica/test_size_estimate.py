from types import SimpleNamespace

from cluster.replica import split_policy


def test_a_size_is_sampled_only_after_a_large_change_or_a_split(monkeypatch):
    state = SimpleNamespace(descriptor=SimpleNamespace(high=b"z"))
    engine = SimpleNamespace(size_bytes=0)
    monkeypatch.setattr(split_policy, "sample_sizes", lambda *_: [(b"a", engine.size_bytes // 2)])
    estimate = split_policy.SizeEstimate()
    found = []
    for engine.size_bytes in (2000, 2200, 2300, 2200, 2210):
        found.append(estimate.update(state, engine))
    assert found == [1000, 1200, 1150, 1100, 1110]
    state.descriptor.high = b"m"
    assert estimate.update(state, engine) == 1105
