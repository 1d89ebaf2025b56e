"""Tests `orrery objects mirror` between buckets of an in-memory store, from arguments to target contents."""

import json
import random
from hashlib import md5

import pytest

from cluster.clients.objects import S3Client
from net.http import Response
from net.s3.client.bucket import BucketClient, ListedObject
from net.s3.client.errors import StoreError
from services.objects.operations.mirror import copying, mirroring
from tests.unit.net.s3.client.stores import listing, scripted_store, truncated
from tests.unit.services.objects.api.s3.client import KEY
from tests.unit.services.objects.operations.conftest import bucket, run

pytestmark = pytest.mark.slow

LARGE = random.Random(1).randbytes(40 << 20)
SOURCE = "s3://source"
TARGET = "s3://target/copy"


@pytest.fixture(autouse=True)
async def _buckets(s3: S3Client) -> None:
    for name in ("source", "target"):
        await s3("PUT", name)


async def contents(name: str, prefix: str = "") -> dict[str, str]:
    with bucket(name) as client:
        return {each.key.removeprefix(prefix): each.etag async for each in client.list_objects(prefix)}


async def run_mirror(capsys: pytest.CaptureFixture[str], *arguments: str, code: int = 0) -> dict[str, int]:
    """Runs the mirror command with `--json` and returns its last output line, parsed."""
    assert await run("mirror", SOURCE, TARGET, "--json", *arguments) == code
    told: dict[str, int] = json.loads(capsys.readouterr().out.splitlines()[-1])
    return told


async def upload(key: str, data: bytes, part_bytes: int) -> None:
    with bucket("source") as client:
        begun = await client.create_upload(key, {"content-type": "image/png"})
        starts = enumerate(range(0, len(data), part_bytes), 1)
        parts = {n: await client.upload_part(key, begun, n, data[at : at + part_bytes]) for n, at in starts}
        await client.complete_upload(key, begun, parts)


async def test_only_changed_objects_are_copied(s3: S3Client, capsys: pytest.CaptureFixture[str]) -> None:
    headers = {"content-type": "text/plain", "x-amz-meta-of": "ann", "x-amz-tagging": "a=1%2B2&b=%C3%BC"}
    await s3("PUT", "source", "a/ü +&%.txt", headers=headers, body=b"hello")
    for number in range(5):
        await s3("PUT", "source", f"{number}", body=b"%d" % number)
    await s3("PUT", "source", "empty")
    await upload("parts", LARGE[: 12 << 20], 5 << 20)
    await s3("PUT", "target", "copy-of-another/x", body=b"stays")
    await s3("PUT", "target", "copy/old", body=b"goes")
    dry = await run_mirror(capsys, "--dry-run", "--delete")
    assert (dry["copied"], dry["deleted"]) == (8, 1)
    assert await contents("target", "copy/") == {"old": md5(b"goes").hexdigest()}

    first = await run_mirror(capsys)
    assert (first["copied"], first["copied_bytes"]) == (8, (12 << 20) + 10)
    again = await run_mirror(capsys, "--delete")
    assert (again["copied"], again["unchanged"], again["deleted"]) == (0, 8, 1)
    assert await contents("target", "copy/") == await contents("source"), "the ETags, too"
    assert await contents("target", "copy-") == {"of-another/x": md5(b"stays").hexdigest()}
    got = await s3("GET", "target", "copy/a/ü +&%.txt")
    assert {name: got.headers.get(name) for name in headers} == {**headers, "x-amz-tagging": None}
    tags = bytes((await s3("GET", "target", "copy/a/ü +&%.txt", {"tagging": ""})).body).decode()
    assert "<Value>1+2</Value>" in tags
    assert "<Value>ü</Value>" in tags
    assert (await s3("HEAD", "target", "copy/parts")).headers.get("content-type") == "image/png"

    await s3("PUT", "source", "3", body=b"x")
    await s3("PUT", "source", "2", body=b"2", headers={"cache-control": "no-store"})
    assert (await run_mirror(capsys))["copied"] == 2


@pytest.mark.parametrize("in_parts", [False, True])
async def test_interrupted_copy_resumes(
    s3: S3Client, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, in_parts: bool
) -> None:
    if in_parts:
        await upload("large", LARGE, 16 << 20)
    else:
        await s3("PUT", "source", "large", body=LARGE)
    put = BucketClient.upload_part
    sent = list[int]()

    async def fails(self: BucketClient, key: str, upload: str, number: int, data: bytes) -> object:
        if number == 3 and len(sent) < 3:
            sent.append(number)
            raise StoreError("not now", "AccessDenied", 403)
        sent.append(number)
        return await put(self, key, upload, number, data)

    monkeypatch.setattr(BucketClient, "upload_part", fails)
    assert (await run_mirror(capsys, "--jobs", "1", code=1))["failed"] == 1
    assert sent == [1, 2, 3]
    assert (await run_mirror(capsys, "--jobs", "1"))["copied"] == 1
    assert sent == [1, 2, 3, 3], "what was there is not sent again"
    assert bytes((await s3("GET", "target", "copy/large", bytes_max=len(LARGE))).body) == LARGE
    assert (await run_mirror(capsys))["unchanged"] == 1
    with bucket("target") as client:
        assert not await client.list_uploads("copy/large")
    assert await run("mirror", TARGET, SOURCE, "--json") == 0
    assert json.loads(capsys.readouterr().out)["unchanged"] == 1, "the way back, too"


async def test_parts_of_another_version_are_not_used(s3: S3Client, capsys: pytest.CaptureFixture[str]) -> None:
    await upload("large", LARGE, 16 << 20)
    with bucket("target") as client:
        await client.upload_part("copy/large", await client.create_upload("copy/large", {}), 1, bytes(16 << 20))
    assert (await run_mirror(capsys))["copied"] == 1
    assert await contents("target", "copy/") == await contents("source")


async def test_object_overwritten_during_mirror_is_copied_in_new_version(
    s3: S3Client, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    await s3("PUT", "source", "k", body=b"old")
    planned = copying.Copier._plan_parts

    async def late(self: copying.Copier, listed: ListedObject) -> object:
        if listed.size == 3:
            await self._source.bucket.put("k", b"newer", {})
        return await planned(self, listed)

    monkeypatch.setattr(copying.Copier, "_plan_parts", late)
    assert (await run_mirror(capsys))["failed"] == 0
    assert bytes((await s3("GET", "target", "copy/k")).body) == b"newer"


async def test_unusual_keys_and_headers_are_copied_unchanged(s3: S3Client, capsys: pytest.CaptureFixture[str]) -> None:
    keys = ["a//b", "a/../c", "folder/", "/lead", " é\n", "a%20b", "a+b", "x/<&>"]
    headers = {"content-disposition": "inline; filename=Zoë€", "expires": "0", "content-encoding": "gzip"}
    with bucket("source") as source, bucket("target") as target:
        for key in keys:
            await source.put(key, b"not gzip", headers)
        assert (await run_mirror(capsys))["copied"] == len(keys)
        assert list(await contents("target", "copy/")) == sorted(keys)
        assert (await target.head("copy/folder/")).items() >= headers.items()
        for key in keys[1:]:
            await source.delete(key)
    assert (await run_mirror(capsys, "--delete"))["deleted"] == len(keys) - 1
    assert list(await contents("target", "copy/")) == keys[:1]


@pytest.mark.parametrize("pages", [[listing("c", end=truncated())], [listing("c", end=truncated("t")), listing("a")]])
async def test_nothing_is_deleted_after_a_truncated_or_unsorted_listing(
    s3: S3Client, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, pages: list[Response]
) -> None:
    monkeypatch.setattr(mirroring, "DELETED_MAX", 1)
    for key in "abcd":
        await s3("PUT", "target", f"copy/{key}", body=b"x")
    async with scripted_store(lambda request: pages["continuation-token" in request.query]) as source:
        assert await run("mirror", f"{source.url}/old", TARGET, "--delete", "--by-time") == 1
    assert "cannot list" in capsys.readouterr().err
    assert list(await contents("target", "copy/")) == list("abcd")
    assert not any(request.headers.get("authorization") for request in source.requests)


async def test_invalid_arguments_and_store_errors_are_reported(
    s3: S3Client, capsys: pytest.CaptureFixture[str]
) -> None:
    for arguments, code, message in (
        ((SOURCE, "s3://source/inside"), 2, "SOURCE and TARGET overlap"),
        (("s3://none", TARGET), 1, "NoSuchBucket"),
        (("ftp://a/b", TARGET), 2, "must begin with http"),
        (("s3://", TARGET), 2, "names no bucket"),
        ((f"http://{s3.endpoint.authority}/source", TARGET), 1, "AccessDenied"),
        (("s3://source/no-such-folder", TARGET, "--delete"), 1, "--delete would empty TARGET"),
        ((SOURCE, TARGET, "--target-key", "x"), 0, ""),
        ((f"http://{s3.endpoint.authority}/source", TARGET, "--source-key", "x"), 2, "must be ID:SECRET"),
    ):
        assert await run("mirror", *arguments) == code, arguments
        assert message in capsys.readouterr().err


@pytest.mark.parametrize(("source", "target"), [("source/in", "source"), ("source", "source/empty")])
async def test_nested_locations_are_rejected_through_another_url_of_the_store(s3, capsys, source, target):
    await s3("PUT", "source", "in/key", body=b"x")
    alias = f"http://localhost:{s3.endpoint.port}/{target}"
    key = f"{KEY.id}:{KEY.secret}"
    assert await run("mirror", f"s3://{source}", alias, "--target-key", key, "--delete") == 2
    assert "overlap" in capsys.readouterr().err
    assert list(await contents("source")) == ["in/key"]


async def test_nested_prefixes_in_buckets_of_two_stores_do_not_overlap(s3):
    await s3("PUT", "target", "copy/key", body=b"x")
    async with scripted_store(listing("copy/key")) as source:
        assert await run("mirror", f"{source.url}/target", TARGET, "--dry-run") == 0


async def test_a_renamed_object_is_not_deleted_unless_it_was_copied(s3, capsys, monkeypatch):
    await s3("PUT", "source", "new", body=b"x")
    await s3("PUT", "target", "copy/old", body=b"x")

    async def reject(*_):
        raise StoreError("no space", "QuotaExceeded", 403)

    monkeypatch.setattr(BucketClient, "put", reject)
    assert await run("mirror", SOURCE, TARGET, "--delete") == 1
    assert "nothing is deleted" in capsys.readouterr().err
    assert list(await contents("target")) == ["copy/old"]


async def test_the_folder_marker_of_the_prefix_is_not_an_object_to_mirror(s3, capsys):
    await s3("PUT", "source", "photos/")
    await s3("PUT", "target", "old", body=b"x")
    assert await run("mirror", "s3://source/photos", "s3://target", "--delete") == 1
    assert "would empty TARGET" in capsys.readouterr().err
    await s3("PUT", "source", "photos/a", body=b"x")
    assert await run("mirror", "s3://source/photos", "s3://target", "--delete") == 0
    assert list(await contents("target")) == ["a"]


async def test_keys_with_control_characters_are_deleted(s3, capsys):
    await s3("PUT", "source", "kept", body=b"x")
    for key in ("a\x01b", "c\rd", "plain"):
        await s3("PUT", "target", f"copy/{key}", body=b"x")
    assert (await run_mirror(capsys, "--delete"))["deleted"] == 3
    assert list(await contents("target")) == ["copy/kept"]


async def test_an_object_that_disappears_from_the_source_does_not_prevent_deletions(s3, capsys, monkeypatch):
    await s3("PUT", "source", "brief", body=b"x")
    await s3("PUT", "target", "copy/old", body=b"x")

    async def delete_first(self, listed):
        await self._source.bucket.delete(listed.key)

    monkeypatch.setattr(copying.Copier, "_plan_parts", delete_first)
    assert (await run_mirror(capsys, "--delete", code=1))["deleted"] == 1


async def test_a_multipart_object_is_copied_without_part_sizes_or_a_list_of_uploads(s3, capsys, monkeypatch):
    data = LARGE[: 17 << 20]
    head = BucketClient.head
    await upload("large", data, 16 << 20)

    async def head_without_parts(self, key, *, part=None):
        if part:
            raise StoreError("", "501", 501)
        return await head(self, key)

    async def deny(*_):
        raise StoreError("", "AccessDenied", 403)

    monkeypatch.setattr(BucketClient, "head", head_without_parts)
    monkeypatch.setattr(BucketClient, "list_uploads", deny)
    assert (await run_mirror(capsys))["copied"] == 1
    assert bytes((await s3("GET", "target", "copy/large", bytes_max=len(data))).body) == data


@pytest.mark.parametrize("tags", [{"state": "approved"}, {}])
async def test_changed_tags_are_copied_without_the_data(
    s3: S3Client, capsys: pytest.CaptureFixture[str], tags: dict[str, str]
) -> None:
    await s3("PUT", "source", "report", headers={"x-amz-tagging": "state=draft"}, body=b"hello")
    await run_mirror(capsys)
    with bucket("source") as source, bucket("target") as target:
        await source.put_object_tags("report", tags)
        assert (await run_mirror(capsys, "--dry-run"))["copied"] == 1
        assert await target.get_object_tags("copy/report") == [("state", "draft")]
        totals = await run_mirror(capsys)
        assert (totals["copied"], totals["copied_bytes"]) == (1, 0)
        assert dict(await target.get_object_tags("copy/report")) == tags
    assert (await run_mirror(capsys))["unchanged"] == 1
