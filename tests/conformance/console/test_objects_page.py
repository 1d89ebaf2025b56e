"""The object store's page. Each test has its own bucket."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from services.objects.operations.browsing.changes import MARKER_CONDITION
from tests.conformance.console.stores import all_rows, aws_client, console_request
from tests.conformance.console.tab import MARKUP, WITHIN_S
from tests.waiting import until

NAMES = ".workspace > .data-list td:first-child"
VERSIONS = ".versions td:first-child"
BUTTONS = ".data-detail button"
VALUE = ".value pre"
PROBLEM = "dialog[open] .problem"
SCRIPT = "<script>top.hasRun = true; localStorage.hasRun = 1</script>"
PART_BYTES = 8 << 20


@pytest.fixture(scope="module")
def s3(variables):
    return aws_client(variables, "s3")


def fill(s3, bucket, keys):
    s3.create_bucket(Bucket=bucket)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda key: s3.put_object(Bucket=bucket, Key=key, Body=key.encode()), keys))


async def open_bucket(tab, bucket):
    await tab.click("#navigation a", "Objects")
    await tab.enter("contains", bucket)
    await tab.expect(".data-list a", bucket)
    await tab.click(".data-list a", bucket)
    await tab.expect(".breadcrumbs > *", "Buckets", bucket)


async def choose_files(tab, *files):
    await tab.click(".toolbar button", "Upload")
    found = await tab.session.call("Runtime.evaluate", expression="document.querySelector('dialog[open] [name=files]')")
    await tab.session.call("DOM.setFileInputFiles", files=list(map(str, files)), objectId=found["result"]["objectId"])


async def test_folders_are_paged_and_the_whole_bucket_is_searched(tab, s3):
    logs = [f"logs/{number:02}" for number in range(60)]
    odd = f"../a//{MARKUP[:11]} +%41?é\n"
    fill(s3, "browsed", [*logs, odd, "logs/", "top"])
    await open_bucket(tab, "browsed")
    await tab.expect(NAMES, "../", "logs/", "top")
    await tab.enter("prefix", "logs/5")
    await tab.expect(NAMES, *logs[50:])
    await tab.enter("prefix", "")
    await tab.enter("contains", "%41")
    await tab.expect(NAMES, odd.replace("\n", r"\x0a"))
    await tab.click(NAMES, "../a")
    await tab.reload()
    await tab.expect(VALUE, odd)
    await tab.enter("contains", "")
    await tab.click(".data-list a", "logs/")
    await tab.expect(NAMES, "(this folder's object)", *(name[5:] for name in logs[:49]))
    await tab.click(".data-list button", "Next")
    await tab.expect(NAMES, *(name[5:] for name in logs[49:]))


def test_pages_have_each_entry_once(variables, s3):
    fill(s3, "paged", keys := ["a", "a/1", "a/2", "b/1", "b0", "c/d/1", "e"])
    s3.put_bucket_versioning(Bucket="paged", VersioningConfiguration={"Status": "Enabled"})
    versions = [s3.put_object(Bucket="paged", Key="a")["VersionId"] for _ in range(5)]
    s3.delete_object(Bucket="paged", Key="e")
    for limit in (1, 2, 3):
        for asked, expected in (
            ({}, ["a", "a/", "b/", "b0", "c/"]),
            ({"with_deleted": True}, ["a", "a/", "b/", "b0", "c/", "e"]),
            ({"contains": "1"}, [key for key in keys if "1" in key]),
        ):
            rows = all_rows(variables, "objects/list", bucket="paged", limit=limit, **asked)
            assert [row["key"] for row in rows] == expected
        rows = all_rows(variables, "objects/versions", bucket="paged", key="a", limit=limit)
        assert [row["version"] for row in rows] == [*reversed(versions), "null"]
    assert console_request(variables, "calls/objects/list", {"bucket": "paged"}, has_key=False).status == 401
    for wrong in ({"bucket": "paged", "key": ""}, {"bucket": "paged/a", "key": "1"}):
        assert console_request(variables, "calls/objects/delete", wrong).status == 400


async def test_stored_html_and_svg_never_run(tab, s3, variables):
    s3.create_bucket(Bucket="active")
    svg = f'<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9">{SCRIPT}</svg>'
    s3.put_object(Bucket="active", Key="a.svg", Body=svg, ContentType="image/svg+xml")
    options = {"ContentType": "text/html", "ContentDisposition": "inline", "Metadata": {"owner": MARKUP}}
    s3.put_object(Bucket="active", Key="b.html", Body=SCRIPT + MARKUP, Tagging="team=web", **options)
    await open_bucket(tab, "active")
    await tab.click(NAMES, "a.svg")
    await tab.expect(".value img", "")
    await tab.session.evaluate("document.querySelector('.value img').decode()")
    await tab.click(NAMES, "b.html")
    await tab.expect(VALUE, SCRIPT + MARKUP)
    assert {"text/html", MARKUP, "web"} <= set(await tab.texts(".data-detail dd"))
    assert await tab.session.evaluate("!window.hasRun && !localStorage.hasRun")
    for key in ("a.svg", "b.html"):
        headers = console_request(variables, "calls/objects/download", {"bucket": "active", "key": key}).headers
        assert (headers["content-type"], headers["content-disposition"]) == ("application/octet-stream", "attachment")
        assert headers["x-content-type-options"] == "nosniff"


async def test_files_are_uploaded_downloaded_and_deleted(tab, s3, tmp_path):
    (large := tmp_path / "large.bin").write_bytes(content := os.urandom(PART_BYTES + 5))
    (empty := tmp_path / "empty.txt").touch()
    await tab.click("#navigation a", "Objects")
    await tab.click(".toolbar button", "New bucket")
    await tab.submit("Create", bucket="uploaded")
    await tab.expect("dialog[open]")
    await open_bucket(tab, "uploaded")
    await tab.expect_text(".data-list .status", "There are no objects.")
    await choose_files(tab, large, empty)
    await tab.submit("Upload")
    await tab.expect(NAMES, "empty.txt", "large.bin")
    assert s3.head_object(Bucket="uploaded", Key="large.bin")["ETag"].endswith('-2"')
    await tab.click(NAMES, "large.bin")
    await tab.expect_text(".value .cut", "Only the first 2.1 MB of 8.4 MB")
    await tab.session.call("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path / "saved"))
    await tab.click(BUTTONS, "Download")
    saved = tmp_path / "saved" / "large.bin"
    await until(lambda: saved.exists() and saved.stat().st_size == len(content), within_s=WITHIN_S)
    assert saved.read_bytes() == content
    await tab.click(NAMES, "empty.txt")
    await tab.expect_text(".data-detail dd", "text/plain")
    empty.write_text("new")
    await choose_files(tab, empty)
    await tab.submit("Upload")
    await tab.expect_text(PROBLEM, "empty.txt: an object with this key already exists")
    await tab.click("dialog[open] label", "Replace")
    await tab.submit("Upload")
    await tab.expect(VALUE, "new")
    await tab.click(BUTTONS, "Delete")
    await tab.submit("Delete")
    await tab.expect(NAMES, "large.bin")


async def test_cancel_aborts_the_only_request_of_a_small_upload(tab, s3, tmp_path):
    (small := tmp_path / "small.bin").write_bytes(b"new")
    s3.create_bucket(Bucket="cancelled")
    await open_bucket(tab, "cancelled")
    await tab.session.evaluate("""{
        const real = fetch;
        window.alert = text => { window.alerted = text; };
        window.fetch = (path, options) => !path.endsWith("/put") ? real(path, options)
            : new Promise((_, fail) => { window.isSending = true; options.signal.onabort = fail; });
    }""")
    await choose_files(tab, small)
    await tab.submit("Upload")
    await until(lambda: tab.session.evaluate("window.isSending === true"), within_s=WITHIN_S)
    await tab.submit("Cancel")
    await until(lambda: tab.session.evaluate("/Check whether the object/.test(window.alerted)"), within_s=WITHIN_S)


async def test_a_file_that_is_moved_after_its_selection_is_not_uploaded(tab, s3, tmp_path):
    (file := tmp_path / "moved.bin").write_bytes(b"content")
    s3.create_bucket(Bucket="moved")
    await open_bucket(tab, "moved")
    await choose_files(tab, file)
    file.unlink()
    await tab.submit("Upload")
    await tab.expect_text(PROBLEM, "moved.bin: ")
    assert "Contents" not in s3.list_objects_v2(Bucket="moved")


async def test_a_failed_upload_is_aborted(tab, s3, tmp_path):
    (large := tmp_path / "large.bin").write_bytes(bytes(PART_BYTES + 1))
    s3.create_bucket(Bucket="aborted")
    await open_bucket(tab, "aborted")
    await tab.session.evaluate("""{
        const real = fetch;
        window.fetch = (path, options) =>
            path.endsWith("complete_upload") ? Promise.reject(new Error("no network")) : real(path, options);
    }""")
    await choose_files(tab, large)
    await tab.submit("Upload")
    await tab.expect_text(PROBLEM, "large.bin: no network")
    assert "Uploads" not in s3.list_multipart_uploads(Bucket="aborted")
    await tab.submit("Cancel")
    await tab.click(".breadcrumbs a", "Buckets")
    await tab.enter("contains", "aborted")
    await tab.expect(".data-list a", "aborted")
    await tab.click(".data-list td button", "Delete")
    await tab.submit("Delete")
    await tab.expect(".data-list a")


async def test_versions_and_delete_markers_are_shown_and_deleted(tab, s3):
    s3.create_bucket(Bucket="versioned")
    s3.put_object(Bucket="versioned", Key="note", Body="old")
    s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
    new = s3.put_object(Bucket="versioned", Key="note", Body="new")["VersionId"]
    await open_bucket(tab, "versioned")
    await tab.click(NAMES, "note")
    await tab.expect(VALUE, "new")
    await tab.click(BUTTONS, "Delete")
    await tab.expect_text("dialog[open] p", "This adds a delete marker.")
    await tab.submit("Delete")
    await tab.expect(NAMES)
    await tab.session.evaluate("document.querySelector('[name=deleted]').click()")
    await tab.click(NAMES, "note")
    await tab.click(VERSIONS, "null")
    await tab.expect(VALUE, "old")
    await tab.click(BUTTONS, "Delete version")
    await tab.submit("Delete")
    await tab.expect(".versions td:nth-child(2)", "Delete marker", "3 B")
    await tab.click(VERSIONS, "(current)")
    await tab.click(BUTTONS, "Remove delete marker")
    await tab.submit("Delete")
    await tab.expect(VALUE, "new")
    assert [each["VersionId"] for each in s3.list_object_versions(Bucket="versioned")["Versions"]] == [new]


async def test_the_buttons_of_the_previous_version_do_nothing_while_another_loads(tab, s3):
    s3.create_bucket(Bucket="loading")
    s3.put_object(Bucket="loading", Key="note", Body="old")
    await open_bucket(tab, "loading")
    await tab.click(NAMES, "note")
    await tab.expect_text(BUTTONS, "Delete")
    await tab.expect(VERSIONS, "null (current)")
    await tab.session.evaluate("fetch = () => new Promise(() => {}), 0")
    await tab.click(VERSIONS, "null")
    await tab.expect(".data-detail > .toolbar [aria-disabled=true]", "Download", "Delete")
    await tab.session.evaluate("document.querySelector('.data-detail > .toolbar :last-child').click(), 0")
    await tab.expect("dialog[open]")


async def test_a_replaced_null_version_is_not_deleted(tab, s3):
    fill(s3, "replaced", ["note"])
    await open_bucket(tab, "replaced")
    await tab.click(NAMES, "note")
    await tab.click(VERSIONS, "null")
    await tab.click(BUTTONS, "Delete version")
    s3.put_object(Bucket="replaced", Key="note", Body="new")
    await tab.submit("Delete")
    await tab.expect_text(PROBLEM, "the object has changed")
    assert s3.get_object(Bucket="replaced", Key="note")["Body"].read() == b"new"


@pytest.mark.parametrize("body", [b"", b"new"])
def test_the_removal_of_a_marker_spares_an_object_that_is_written_after_its_check(variables, body):
    s3 = aws_client(variables, "s3")
    bucket = f"raced-marker-{len(body)}"
    s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    s3.put_object(Bucket=bucket, Key="a", Body=body)
    s3.meta.events.register(
        "before-call.s3.DeleteObject", lambda params, **_: params["headers"].update(MARKER_CONDITION)
    )
    with pytest.raises(s3.exceptions.ClientError, match="PreconditionFailed"):
        s3.delete_object(Bucket=bucket, Key="a", VersionId="null")


def test_an_object_that_has_replaced_a_delete_marker_is_not_deleted(variables):
    s3 = aws_client(variables, "s3")
    target = {"Bucket": "replaced-marker", "Key": "a"}
    s3.create_bucket(Bucket="replaced-marker")
    s3.put_bucket_versioning(Bucket="replaced-marker", VersioningConfiguration={"Status": "Suspended"})
    removal = {"bucket": "replaced-marker", "key": "a", "version": "null", "is_marker": True}
    s3.put_object(**target, Body=b"new")
    assert console_request(variables, "calls/objects/delete", removal).status == 409
    assert s3.get_object(**target)["Body"].read() == b"new"
    s3.delete_object(**target)
    assert console_request(variables, "calls/objects/delete", removal).status == 200
