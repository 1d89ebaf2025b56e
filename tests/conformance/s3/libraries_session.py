"""Session of libraries that store files and databases in a bucket: obstore, SlateDB and Arrow."""

import asyncio
import os
import random

import boto3
import obstore
import pyarrow as pa
from obstore.exceptions import AlreadyExistsError, PreconditionError
from pyarrow import compute, fs, parquet
from slatedb.uniffi import CloseReason, DbBuilder, Error, KeyRange, ObjectStore, WriteBatch

from tests.conformance.s3.session import main, new_bucket

KEYS = 2000
ROWS = 200_000

s3 = boto3.client("s3")


def check_obstore():
    """Tests multipart uploads, listing, and the two conditional writes that databases on S3 rely on."""
    store = obstore.store.S3Store(new_bucket(s3))
    body = random.Random(1).randbytes(17 << 20)
    obstore.put(store, "dir/large", body, use_multipart=True, chunk_size=5 << 20, max_concurrency=4)
    assert obstore.get(store, "dir/large").bytes() == body
    ranges = obstore.get_ranges(store, "dir/large", starts=[0, 5 << 20], ends=[10, 6 << 20])
    assert [bytes(each) for each in ranges] == [body[:10], body[5 << 20 : 6 << 20]]
    for number in range(20):
        obstore.put(store, f"dir/{number:02}", b"x")
    assert len([each for batch in obstore.list(store, "dir", chunk_size=7) for each in batch]) == 21
    assert obstore.list_with_delimiter(store)["common_prefixes"] == ["dir"]

    known = {"e_tag": obstore.put(store, "lock", b"1", mode="create")["e_tag"]}
    try:
        obstore.put(store, "lock", b"2", mode="create")
        raise AssertionError("created twice")
    except AlreadyExistsError:
        pass
    obstore.put(store, "lock", b"3", mode=known)
    try:
        obstore.put(store, "lock", b"4", mode=known)
        raise AssertionError("a stale version was replaced")
    except PreconditionError:
        pass
    assert obstore.get(store, "lock").bytes() == b"3"
    obstore.copy(store, "lock", "other")
    obstore.delete(store, ["lock", "other", "dir/large"])
    assert len(obstore.list(store).collect()) == 20


def check_slatedb():
    """A new writer sees the previous writer's data, and the previous writer is fenced."""
    url = f"s3://{new_bucket(s3)}"

    async def run():
        first = await DbBuilder("db", ObjectStore.resolve(url)).build()
        batch = WriteBatch()
        for number in range(KEYS):
            batch.put(b"%05d" % number, b"value %d" % number)
        await first.write(batch)
        await first.flush()
        second = await DbBuilder("db", ObjectStore.resolve(url)).build()
        assert await second.get(b"00042") == b"value 42"
        await second.put(b"00042", b"newer")
        try:
            await first.put(b"00042", b"stale")
            await first.flush()
            reason = None
        except Error.Closed as error:
            reason = error.reason
        assert reason == CloseReason.FENCED, reason
        await second.shutdown()
        third = await DbBuilder("db", ObjectStore.resolve(url)).build()
        everything = KeyRange(start=None, start_inclusive=False, end=None, end_inclusive=False)
        scan = await third.scan(everything)
        found = 0
        while (row := await scan.next()) is not None:
            assert row.value == (b"newer" if found == 42 else b"value %d" % found)
            found += 1
        assert found == KEYS
        await third.shutdown()

    asyncio.run(run())


def check_pyarrow():
    """Writes a partitioned Parquet table, and reads columns and row groups with range requests."""
    store = fs.S3FileSystem(endpoint_override=os.environ["AWS_ENDPOINT_URL"])
    bucket = new_bucket(s3)
    numbers = pa.array(range(ROWS))
    table = pa.table({"year": compute.divide(numbers, ROWS // 4), "number": numbers})
    parquet.write_to_dataset(table, f"{bucket}/table", partition_cols=["year"], filesystem=store)
    read = parquet.read_table(
        f"{bucket}/table",
        columns=["number"],
        filters=[("year", "=", 2), ("number", ">", ROWS - 50_010)],
        filesystem=store,
    )
    assert read["number"].to_pylist() == list(range(ROWS - 50_009, ROWS - 50_000))
    files = store.get_file_info(fs.FileSelector(f"{bucket}/table", recursive=True))
    assert len([each for each in files if each.is_file]) == 4
    store.delete_dir(f"{bucket}/table")


if __name__ == "__main__":
    main(globals())
