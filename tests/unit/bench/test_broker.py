"""Tests of the order and aggregation of the broker benchmark's rounds."""

from types import SimpleNamespace

from bench.broker import __main__ as benchmark


def test_systems_alternate_and_headlines_are_medians(monkeypatch):
    runs = []

    def run_load(brokers, arguments, seconds):
        runs.append((brokers.name, arguments))
        value = (9.0, 2.0, 1.0)[runs.count(runs[-1]) - 1]
        return {"mb_per_s": value, "p50_ms": value, "p99_ms": 2 * value}

    monkeypatch.setattr(benchmark, "run_load", run_load)
    monkeypatch.setattr(benchmark, "process_stat", lambda _: SimpleNamespace(rss_mib=1.0))
    clusters = {name: SimpleNamespace(name=name, pids=[1]) for name in ("a", "b")}
    results = benchmark.measure(clusters, 1.0, rounds=3, quick=True)
    assert [name for name, _ in runs] == ["a", "b"] * 15
    assert list(results["a"].values()) == [2.0, 2.0, 2.0, 9.0, 2.0, 9.0, 9.0, 18.0, 1.0]
    assert results["a"] == results["b"]
