"""The division of a write into parts."""

from typing import Any

from services.telemetry.series import Labels
from services.telemetry.tsdb import writer
from services.telemetry.tsdb.state import TsdbState
from tests.unit.services.telemetry.tsdb.fakes import NOW_MS, local_store, series


async def test_a_write_in_many_parts_looks_up_each_series_only_a_few_times(monkeypatch) -> None:
    lookups = list[int]()
    look_up = writer.look_up_series_ids

    def counting_look_up(state: TsdbState, labels: list[Labels]) -> Any:
        lookups.append(len(labels))
        return look_up(state, labels)

    samples = [(series("x", n=str(each), text="v" * 4000), NOW_MS, float(each)) for each in range(3000)]
    async with local_store() as store:
        await store.append(samples[::7])
        monkeypatch.setattr(writer, "look_up_series_ids", counting_look_up)
        assert not (await store.append(samples)).rejected
        assert await store.read() == {labels: [value] for labels, _, value in samples}
    assert sum(lookups) < 4 * len(samples)
