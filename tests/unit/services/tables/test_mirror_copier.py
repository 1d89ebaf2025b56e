"""The mirror's exactly-once protocol, with the catalog's real commit code."""

import random
from contextlib import suppress
from dataclasses import replace

import pytest
from pyiceberg.exceptions import CommitFailedException, CommitStateUnknownException

from services.tables.errors import CatalogError
from services.tables.mirror import worker
from services.tables.mirror.commit_checks import END_OFFSETS, OFFSETS_PROPERTY, START_OFFSETS, parse_offsets
from services.tables.mirror.copier import TRUNCATION_S_MIN, Copier
from services.tables.mirror.definition import DECLARED_UNITS_DECODING, EXTENDED_DECODING, Mirror, MirrorFailed
from services.tables.mirror.protocol import Assignment
from services.tables.mirror.topics import TopicNotFoundError
from services.tables.query.engine import run_query
from tests.unit.services.tables.client_fakes import FakeTopic, LocalCatalog, ManualClock, append, read_ids

MIRROR = Mirror("topics.orders", "orders", (("id", "long"),))


@pytest.fixture
def catalog(tmp_path):
    return LocalCatalog(tmp_path)


@pytest.fixture
def topic():
    topic = FakeTopic()
    topic.produce(0, 1)
    return topic


def copy(catalog, topic, mirror=MIRROR, clock=None):
    copier = Copier(mirror, catalog, topic, clock or ManualClock())
    copier.poll_topic()
    if copier.status().lag:
        copier.copy_batch()
    return copier


def test_a_new_copier_continues_and_includes_added_partitions(catalog, topic):
    copy(catalog, topic)
    topic.produce(2, time_ms=0)
    topic.produce(3, partition=1, time_ms=-1)
    copier = copy(catalog, topic)
    assert read_ids(copier.table) == [0, 1, 2, 3]
    assert read_ids(copier.table, row_filter="_timestamp < '1971-01-01T00:00:00+00:00'") == [2]
    assert {task.file.partition[0] for task in copier.table.scan().plan_files()} == {None, 0, 19675}
    sql = "SELECT id FROM topics.orders WHERE _timestamp >= '2023-11-14'"
    reports = []
    assert (run_query(catalog, sql, str(catalog.root), reports=reports).num_rows, reports[0].files) == (2, 1)
    assert parse_offsets(copier.table.properties[OFFSETS_PROPERTY]) == {0: 3, 1: 1}
    assert (copier.status().lag, copier.status().rows) == (0, 4)


def test_the_slower_of_two_copiers_adds_nothing(catalog, topic):
    catalog.before_commit.append(lambda: copy(catalog, topic))
    assert read_ids(copy(catalog, topic).table) == [0, 1]


def test_a_commit_with_an_unknown_outcome_is_not_repeated(catalog, topic):
    def lose_response():
        raise CommitStateUnknownException

    catalog.after_commit.append(lose_response)
    with pytest.raises(CommitStateUnknownException):
        copy(catalog, topic)
    assert read_ids(copy(catalog, topic).table) == [0, 1]


def test_a_commit_is_retried_after_an_unrelated_snapshot(catalog, topic):
    catalog.before_commit.append(lambda: append(catalog.load_table(MIRROR.table), 9))
    assert read_ids(copy(catalog, topic).table) == [0, 1, 9]


def test_the_catalog_rejects_stale_offsets_on_the_newest_snapshot(catalog):
    table = catalog.create_table("db.t")
    append(table, 0, **{START_OFFSETS: "{}", END_OFFSETS: '{"0": 1}'})
    with pytest.raises(CommitFailedException, match=OFFSETS_PROPERTY):
        append(table, 0, **{START_OFFSETS: "{}", END_OFFSETS: '{"0": 1}'})
    for end in ('{"0": 0}', "{}", "[]", '{"0": -1}', '{"x": 1}'):
        with pytest.raises(CatalogError) as caught:
            append(table, 0, **{START_OFFSETS: '{"0": 1}', END_OFFSETS: end})
        assert caught.value.status == 400
    assert read_ids(table) == [0]


def test_fuzzed_offsets_are_parsed_or_rejected():
    generator = random.Random(1)
    accepted = 0
    for _ in range(2000):
        text = list('{"0":12,"7":3}')
        text[generator.randrange(len(text))] = generator.choice('{}[]":,-.e019\ud800')
        with suppress(CatalogError):
            assert min(parse_offsets("".join(text)).values()) >= 0
            accepted += 1
    assert 0 < accepted < 2000


def test_a_topic_that_is_recreated_during_a_read_is_not_mixed_in(catalog, topic):
    topic.during_read = lambda: setattr(topic, "id", "second")
    for _ in range(2):
        with pytest.raises(MirrorFailed, match="deleted and created again"):
            copy(catalog, topic)
    assert read_ids(catalog.load_table(MIRROR.table)) == []


@pytest.mark.parametrize(("partition", "lost"), [(0, "2 to 2"), (1, "0 to 2")])
def test_records_lost_to_retention_stop_only_a_mirror_that_has_begun(catalog, topic, partition, lost):
    topic.earliest[0] = 1
    assert read_ids(copy(catalog, topic).table) == [1]
    topic.produce(2, 3, 4, partition=partition)
    topic.earliest[partition] = 3
    with pytest.raises(MirrorFailed, match=f"offsets {lost} of partition {partition} were deleted"):
        copy(catalog, topic)


@pytest.mark.parametrize("partition", [0, 1])
@pytest.mark.parametrize("is_of_release_0_4", [False, True])
def test_records_deleted_before_the_first_commit_stop_the_mirror(catalog, partition, is_of_release_0_4):
    table = copy(catalog, topic := FakeTopic()).table
    if is_of_release_0_4:
        table.transaction().remove_properties(OFFSETS_PROPERTY).commit_transaction()
        copy(catalog, topic)
    topic.produce(0, 1, 2, partition=partition)
    topic.earliest[partition] = 2
    with pytest.raises(MirrorFailed, match=f"offsets 0 to 1 of partition {partition} were deleted"):
        copy(catalog, topic)


def test_initializing_the_offsets_does_not_undo_another_workers_commit(catalog, topic):
    table = Copier(MIRROR, catalog, topic, ManualClock()).table
    table.transaction().remove_properties(OFFSETS_PROPERTY).commit_transaction()
    topic.earliest[0] = 1
    catalog.before_commit.append(lambda: copy(catalog, topic))
    with pytest.raises(CommitFailedException):
        copy(catalog, topic)
    assert read_ids(copy(catalog, topic).table) == [1]


@pytest.fixture
def step(catalog, topic, monkeypatch):
    """A function that advances the clock, runs one step of a mirror's task, and returns its status."""
    monkeypatch.setattr(worker, "CatalogClient", lambda *_, **__: catalog)
    clock = ManualClock()
    reports = []
    task = worker.MirrorTask(MIRROR, Assignment(None, (MIRROR,), 1000), topic, clock, reports.append)

    def run(after_s=MIRROR.interval_s):
        clock.elapsed_s += after_s
        task.step()
        return reports[-1].status

    return run


@pytest.mark.parametrize("absences", [1, 3])
def test_a_mirror_that_waited_for_its_topic_needs_all_records(topic, step, absences):
    def describe(name):
        raise TopicNotFoundError("no topic")

    topic.describe = describe
    assert {step().error for _ in range(absences)} == {"no topic"}
    del topic.describe
    topic.earliest[0] = 1
    assert step().error.startswith("offsets 0 to 0 of partition 0 were deleted") == (absences == 3)


def test_records_deleted_while_the_table_cannot_be_created_stop_the_mirror(catalog, topic, step):
    catalog.create_table_if_not_exists = lambda *_, **__: 1 / 0
    assert step().state == "retrying"
    del catalog.create_table_if_not_exists
    topic.earliest[0] = 1
    assert step().state == "failed"


def test_an_outage_of_the_brokers_does_not_count_as_a_truncation(topic, step):
    step()
    topic.partitions[0].pop()
    step()
    topic.describe = lambda _: 1 / 0
    assert step(TRUNCATION_S_MIN).state == "retrying"
    del topic.describe
    assert step().state == "running"


@pytest.mark.parametrize(("earliest", "state"), [(2, "running"), (3, "failed")])
def test_a_table_that_is_created_again_does_not_hide_a_gap(catalog, topic, step, earliest, state):
    step()
    catalog.pointers.clear()
    topic.produce(2, 3)
    topic.earliest[0] = earliest
    assert step().state == state


def test_read_errors_do_not_hide_a_truncated_partition(topic, step):
    step()
    topic.partitions[0].pop()
    topic.produce(2, partition=1)
    topic.during_read = lambda: 1 / 0
    assert step().state == "retrying"
    assert "ends before" in step(TRUNCATION_S_MIN).error


def test_a_topic_that_stays_behind_the_table_stops_the_mirror(catalog, topic):
    copier = copy(catalog, topic, clock=(clock := ManualClock()))
    topic.partitions[0].pop()
    copier.poll_topic()
    clock.elapsed_s += TRUNCATION_S_MIN
    with pytest.raises(MirrorFailed, match="ends before"):
        copier.poll_topic()


@pytest.mark.parametrize("changed", [{"data": b'{"id": 7}'}, {"time_ms": 1_800_000_000_000}])
def test_a_restored_topic_that_has_outgrown_the_table_stops_the_mirror(catalog, topic, changed):
    copy(catalog, topic)
    topic.produce(2, partition=1)
    copy(catalog, topic)
    topic.partitions[0][1] = replace(topic.partitions[0][1], **changed)
    topic.produce(3)
    with pytest.raises(MirrorFailed, match="offset 1 of partition 0 has changed"):
        copy(catalog, topic)
    assert read_ids(catalog.load_table(MIRROR.table)) == [0, 1, 2]


@pytest.mark.parametrize(("first", "is_inferred"), [(EXTENDED_DECODING, True), (DECLARED_UNITS_DECODING, False)])
def test_only_a_table_of_an_earlier_release_infers_the_unit_of_a_time(catalog, first, is_inferred):
    topic = FakeTopic()
    columns = (("guessed=id", "timestamptz"),)
    copy(catalog, topic, Mirror(MIRROR.table, "orders", columns, decoding=first))
    topic.produce(1_700_000_000)
    table = copy(catalog, topic, Mirror(MIRROR.table, "orders", columns, decoding=DECLARED_UNITS_DECODING)).table
    [row] = table.scan().to_arrow().to_pylist()
    assert (row["guessed"] is not None) == is_inferred
    assert is_inferred or "declare it, as in timestamptz/ms" in row["_error"]


def test_columns_can_be_added_but_not_changed(catalog, topic):
    copy(catalog, topic, Mirror(MIRROR.table, "orders"))
    topic.produce(2)
    rows = copy(catalog, topic).table.scan(selected_fields=("id", "_value")).to_arrow().sort_by("id").to_pydict()
    assert rows == {"id": [2, None, None], "_value": [None, b'{"id": 0}', b'{"id": 1}']}
    with pytest.raises(MirrorFailed, match="has the type long"):
        copy(catalog, topic, Mirror(MIRROR.table, "orders", (("id", "string"),)))


def test_a_restarted_mirror_never_stops_filling_a_column(catalog, topic):
    copy(catalog, topic, Mirror(MIRROR.table, "orders"))
    copy(catalog, topic)
    topic.produce(2)
    table = copy(catalog, topic, Mirror(MIRROR.table, "orders")).table
    assert read_ids(table, row_filter="_offset = 2") == [2]
    other = Mirror(MIRROR.table, "orders", (("name", "string"),))
    with pytest.raises(MirrorFailed, match="lacks the column id"):
        copy(catalog, topic, other)
    table.update_schema().delete_column("id").commit()
    assert copy(catalog, topic, other).table.properties["orrery.schema"] == "name:string"


def test_a_renamed_column_stops_the_mirror_until_the_schema_names_it(catalog, topic):
    copy(catalog, topic).table.update_schema().rename_column("id", "number").commit()
    topic.produce(2)
    for mirror in (MIRROR, Mirror(MIRROR.table, "orders")):
        with pytest.raises(MirrorFailed, match="the column id was renamed to number"):
            copy(catalog, topic, mirror)
    table = copy(catalog, topic, Mirror(MIRROR.table, "orders", (("number", "long"),))).table
    assert table.properties["orrery.schema"] == "number:long"
    assert table.scan(row_filter="_offset = 2").to_arrow()["_value"].to_pylist() == [b'{"id": 2}']


def test_an_unrelated_table_is_not_changed(catalog, topic):
    location = catalog.create_table(MIRROR.table).metadata_location
    with pytest.raises(MirrorFailed, match="not a mirror of orders"):
        copy(catalog, topic)
    assert catalog.metadata_locations() == [location]


def test_the_worker_reports_a_table_that_it_cannot_compact_and_continues(catalog, topic, monkeypatch):
    monkeypatch.setattr(worker, "CatalogClient", lambda *_, **__: catalog)
    clock = ManualClock()
    reports = []
    task = worker.MirrorTask(MIRROR, Assignment(None, (MIRROR,), 100), topic, clock, reports.append)
    for number in range(2, 8):
        topic.produce(number)
        clock.elapsed_s += MIRROR.interval_s
        task.step()
    file = catalog.load_table(MIRROR.table).scan().plan_files()[0].file
    catalog.path(file.file_path).write_bytes(b"not a Parquet file")
    topic.produce(8)
    clock.elapsed_s += 100
    task.step()
    status = reports[-1].status
    assert (status.state, status.rows) == ("running", 9)
    assert status.maintenance_error.startswith(f"skipped compaction: cannot read {file.file_path}")


def test_the_worker_reports_a_directory_that_orphan_removal_does_not_search(catalog, topic, monkeypatch):
    monkeypatch.setattr(worker, "CatalogClient", lambda *_, **__: catalog)
    copy(catalog, topic).table.transaction().set_properties(
        {"write.data.path": "s3://warehouse/x"}
    ).commit_transaction()
    clock = ManualClock()
    reports = []
    task = worker.MirrorTask(MIRROR, Assignment(None, (MIRROR,), 100), topic, clock, reports.append)
    for _ in range(2):  # The second run does not search for orphans.
        clock.elapsed_s += 100
        task.step()
        assert reports[-1].status.maintenance_error.startswith("skipped orphan removal in s3://warehouse/x")


def test_the_worker_retries_commits_at_intervals_and_maintains_the_table(catalog, topic, monkeypatch):
    monkeypatch.setattr(worker, "CatalogClient", lambda *_, **__: catalog)
    clock = ManualClock()
    reports = []
    task = worker.MirrorTask(MIRROR, Assignment(None, (MIRROR,), 100), topic, clock, reports.append)

    def step(after_s):
        clock.elapsed_s += after_s
        task.step()
        return reports[-1].status.state, reports[-1].status.lag

    catalog.before_commit.append(lambda: 1 / 0)
    assert step(0) == ("retrying", 2)
    assert step(1) == ("running", 0)
    for number in range(2, 8):
        topic.produce(number)
        assert (step(1), step(MIRROR.interval_s)) == (("running", 1), ("running", 0))
    step(100)
    table = catalog.load_table(MIRROR.table)
    assert (len(table.scan().plan_files()), read_ids(table)) == (1, [*range(8)])
    assert reports[-1].status.maintenance_error == ""
    topic.id = "second"
    assert (step(1), task.due_s) == (("failed", 0), float("inf"))


@pytest.mark.parametrize(
    ("action", "state", "error"),
    [
        ("copying", "failed", ""),
        ("compaction", "running", "skipped compaction: "),
        ("snapshot expiry", "running", ""),
        ("orphan removal", "running", "skipped orphan removal: "),
    ],
)
def test_the_worker_skips_an_action_that_exceeded_the_memory_limit(catalog, topic, monkeypatch, action, state, error):
    monkeypatch.setattr(worker, "CatalogClient", lambda *_, **__: catalog)
    clock = ManualClock()
    reports = []
    assignment = Assignment(
        None,
        (MIRROR,),
        100,
        skipped=frozenset({(MIRROR.id, action), ("other", "copying")}),
        is_maintenance_overdue=True,
    )
    task = worker.MirrorTask(MIRROR, assignment, topic, clock, reports.append)
    task.step()
    assert not reports[-1].status.maintenance_error
    clock.elapsed_s += worker.OVERDUE_MAINTENANCE_DELAY_S
    task.step()
    status = reports[-1].status
    assert status.state == state
    assert (status.error or status.maintenance_error).startswith(
        f"{error}more than 2048 MiB of memory is needed for {action}"
    )


def test_only_a_mirror_that_loads_data_sets_the_report_for_the_memory_limit(catalog, topic, monkeypatch):
    monkeypatch.setattr(worker, "CatalogClient", lambda *_, **__: catalog)
    clock = ManualClock()
    pending = []
    task = worker.MirrorTask(MIRROR, Assignment(None, (MIRROR,), 100), topic, clock, lambda _: None, pending.append)

    def actions(after_s):
        pending.clear()
        clock.elapsed_s += after_s
        task.step()
        return [report.over_limit for report in pending]

    assert (actions(0), actions(1)) == (["copying"] * 3, [])
    assert actions(100) == ["copying", "compaction", "snapshot expiry", "orphan removal"]
