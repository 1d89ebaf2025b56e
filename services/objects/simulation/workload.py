"""Clients that put, get, delete and list a few keys on all nodes, with conditions and multipart uploads.

The history is recorded as that of a key-value store whose values are content names. A listing is a transaction that
reads all keys of a group, so it must be a consistent snapshot.
"""

import asyncio
import itertools
import random
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial

from lab.checkers.history import HistoryRecorder, Json
from lab.sim.scenario_config import GuaranteeViolation
from net.http.fetch import FetchResponse
from runtime import Runtime
from services.objects.simulation.client import KEY, RETRY_DELAY_S, IndefiniteError, S3Client, S3RejectedError
from services.objects.simulation.object_contents import Content, ContentRegistry, etag
from services.objects.xml_documents import parse

BUCKETS = ("apples", "pears")
KEYS = ("a", "b/c", "d")
CALLS_MAX = 60
INDETERMINATE_MAX = 6
"""The numbers of calls and of indeterminate results after which the workload switches to new keys."""
SIZES = (30, 2_000, 16_384, 16_385, 16_385, 40_000, 131_073)
"""Object sizes that cover inline, replicated and erasure-coded storage."""
PART_BYTES = (2_000, 20_000, 132_000)
PAUSE_S_MAX = 0.6
CLIENT_TIMEOUTS_S = (1.0, 3.0, 12.0)
ATTEMPTS_MAX = 60
COMPLETIONS_MAX = 3
RANGE_READ_PROBABILITY = 0.3
ABORT_PROBABILITY = 0.3
MIX = {"put": 5, "get": 6, "delete": 2, "create": 2, "replace": 3, "list": 2, "upload": 2}


@dataclass(slots=True)
class KeyGroup:
    """A group of object keys with a common prefix, which the workload lists together."""

    bucket: str
    prefix: str
    names: tuple[str, ...]
    calls: int = 0
    lost: int = 0
    """The number of writes with an indeterminate result."""
    last: dict[str, str | None] = field(default_factory=dict)
    """The last observed ETag of each key."""

    @property
    def keys(self) -> list[str]:
        """The keys as recorded in the history, including the bucket."""
        return [f"{self.bucket}/{self.prefix}{key}" for key in self.names]


@dataclass(slots=True)
class KnownVersions:
    """The versions of an object key that the workload knows about, by version ID."""

    stored: dict[str, str | None] = field(default_factory=dict)
    """The name of the write that created each version; None for delete markers."""
    unwanted: set[str] = field(default_factory=set)
    """The IDs of the object versions that a client has tried to delete."""
    deleted: set[str] = field(default_factory=set)


class ObjectsWorkload:
    """The operation mix and shared state of all clients in a run."""

    buckets: tuple[str, ...] = BUCKETS
    credentials = KEY
    keys: tuple[str, ...] = KEYS
    mix: Mapping[str, int] = MIX
    sizes: tuple[int, ...] = SIZES
    pause_s_max = PAUSE_S_MAX
    calls_max = CALLS_MAX
    within_s: tuple[float, ...] = CLIENT_TIMEOUTS_S

    def __init__(self, nodes: Callable[[], list[str]], recorder: HistoryRecorder) -> None:
        """Initializes the workload. `nodes` returns the current `host:port` addresses of the object store nodes."""
        self.stopping = False
        self.groups: list[KeyGroup] = []
        """All groups of keys that the clients have operated on, including those no longer in use."""
        self.contents = ContentRegistry()
        self._nodes = nodes
        self.recorder = recorder
        self.versions: defaultdict[str, KnownVersions] = defaultdict(KnownVersions)
        """The known object versions by key. Empty for unversioned buckets."""
        self._current: dict[str, KeyGroup] = {}
        self._names = itertools.count(1)

    @property
    def nodes(self) -> list[str]:
        return self._nodes()

    async def create_buckets(self, runtime: Runtime) -> None:
        for bucket in self.buckets:
            await S3Client(runtime, self.credentials).request_with_retry(self.nodes[0], "PUT", f"/{bucket}")

    async def run(self, who: str, runtime: Runtime) -> None:
        client = self.new_client(who, runtime)
        while not self.stopping:
            await client.run_operation()
            await asyncio.sleep(runtime.random.random() * self.pause_s_max)

    async def verify_all_nodes(self, runtime: Runtime) -> None:
        """Reads and lists every key on every node, after writes and faults have ended. Raises GuaranteeViolation."""
        for node in self.nodes:
            await self.verify_node(node, runtime)

    async def verify_node(self, node: str, runtime: Runtime) -> None:
        client = self.new_client(f"auditor of {node}", runtime)
        s3 = S3Client(runtime, self.credentials)
        for group in self.groups:
            for key in group.keys:
                if not await _retry_until_success(partial(client.get, group, key, node)):
                    await s3(node, "HEAD", f"/{key}")
                    raise GuaranteeViolation(f"{key} exists, but {node} cannot read it")
            await _retry_until_success(partial(client.list, group, node))

    async def check_version_deletions(self, runtime: Runtime) -> None:
        """Runs the checks that change objects without recording it in the history. No read may be recorded later."""

    def new_client(self, who: str, runtime: Runtime) -> "ObjectsClient":
        return ObjectsClient(self, who, runtime)

    def pick_key_group(self, source: random.Random) -> KeyGroup:
        """Picks a key group for the next operation, replacing one that has reached its operation limits."""
        bucket = source.choice(self.buckets)
        group = self._current.get(bucket)
        if group is None or group.calls >= self.calls_max or group.lost >= INDETERMINATE_MAX:
            group = KeyGroup(bucket, f"{len(self.groups)}/", self.keys)
            self._current[bucket] = group
            self.groups.append(group)
        group.calls += 1
        return group

    def new_content(self, who: str, size: int, part_sizes: tuple[int, ...] = ()) -> Content:
        return Content(f"{who}:{next(self._names)}", size, part_sizes)


class ContendedKeyWorkload(ObjectsWorkload):
    """All clients contend for one key with conditional writes."""

    buckets = ("apples",)
    keys = ("a",)
    mix: Mapping[str, int] = {"create": 4, "replace": 6, "delete": 2, "get": 2}
    pause_s_max = 0.1
    calls_max = 12


class WriteOnceWorkload(ObjectsWorkload):
    """A workload that writes each object to its own key and keeps it until the end of the run."""

    keys = ("a",)
    mix: Mapping[str, int] = {"put": 1, "upload": 1}
    calls_max = 1


class ErasureCodedWorkload(WriteOnceWorkload):
    """Each client writes two erasure-coded objects and stops."""

    mix: Mapping[str, int] = {"put": 1}
    sizes = (max(SIZES),)

    async def run(self, who: str, runtime: Runtime) -> None:
        client = self.new_client(who, runtime)
        for _ in range(2):
            await client.run_operation()


class ObjectsClient:
    """A client that performs one operation at a time."""

    def __init__(self, work: ObjectsWorkload, who: str, runtime: Runtime) -> None:
        self._work = work
        self._who = who
        self._s3 = S3Client(runtime, work.credentials)
        self._source = random.Random(runtime.random.integer(0, 1 << 62))

    async def run_operation(self) -> None:
        """Performs one random operation. Raises InvariantViolation."""
        source = self._source
        group = self._work.pick_key_group(source)
        mix = self._work.mix
        operation = source.choices(list(mix), list(mix.values()))[0]
        key = source.choice(group.keys)
        last_etag = group.last.get(key)
        if operation == "get":
            await self.get(group, key)
        elif operation == "list":
            await self.list(group)
        elif operation == "delete":
            await self._run_and_record(group, "delete", key, None, self._delete(key))
        elif operation == "upload":
            await self._upload(group, key)
        elif operation == "put" or (operation == "replace" and last_etag is None):
            content = self._work.new_content(self._who, source.choice(self._work.sizes))
            await self._run_and_record(group, "put", key, content.name, self._put(group, key, content, {}))
        else:
            content = self._work.new_content(self._who, source.choice(self._work.sizes))
            if operation == "create" or last_etag is None:
                expected_name = None
                condition = {"if-none-match": "*"}
            else:
                expected_name = self._work.contents.find(key, last_etag).name
                condition = {"if-match": f'"{last_etag}"'}
            put = self._put(group, key, content, condition)
            await self._run_and_record(group, "cas", key, [expected_name, content.name], put)

    async def get(self, group: KeyGroup, key: str, node: str | None = None) -> bool:
        """Reads an object or a range of it. Returns whether the read succeeded."""
        return await self._run_and_record(group, "get", key, None, self._get(group, key, node))

    async def list(self, group: KeyGroup, node: str | None = None) -> bool:
        """Lists the objects of a key group. Returns whether the listing succeeded."""
        transaction: Json = {"then": [["get", key] for key in group.keys]}
        return await self._run_and_record(group, "txn", None, transaction, self._list_objects(group, node))

    async def _run_and_record(
        self, group: KeyGroup, operation: str, key: str | None, value: Json, call: Awaitable[Json]
    ) -> bool:
        recorder = self._work.recorder
        invocation = recorder.invoke(self._who, operation, key, value)
        try:
            answer = await call
        except IndefiniteError as error:
            recorder.info(invocation, error=str(error))
            if operation not in ("get", "txn"):
                group.lost += 1
            return False
        except S3RejectedError as error:
            if error.code == "NoSuchBucket":
                raise GuaranteeViolation(f"{group.bucket} is gone") from error
            recorder.fail(invocation, error=str(error))
            return False
        recorder.ok(invocation, answer)
        return True

    async def _request(
        self,
        method: str,
        target: str,
        body: bytes = b"",
        headers: dict[str, str] | None = None,
        node: str | None = None,
    ) -> FetchResponse:
        within_s = self._source.choice(self._work.within_s)
        node = node or self._source.choice(self._work.nodes)
        return await self._s3(node, method, target, body, headers, within_s=within_s)

    def _record_object_version(self, key: str, reply: FetchResponse, name: str | None) -> dict[str, Json]:
        """Records the object version that a reply created, and returns its fields for the operation history."""
        version = reply.headers.get("x-amz-version-id")
        if version is None:
            return {}
        self._work.versions[key].stored[version] = name
        return {"revision": int(version, 16)}

    async def _put(self, group: KeyGroup, key: str, content: Content, condition: dict[str, str]) -> Json:
        tag = self._work.contents.add(content)
        try:
            reply = await self._request("PUT", f"/{key}", content.data, condition)
        except S3RejectedError as error:
            if condition and error.code in ("PreconditionFailed", "NoSuchKey"):
                group.last[key] = None
                return {"succeeded": False}
            raise
        self._check_etag(reply, tag, f"{key}: {content.name}")
        group.last[key] = tag
        return {"succeeded": True, **self._record_object_version(key, reply, content.name)}

    async def _delete(self, key: str) -> Json:
        return self._record_object_version(key, await self._request("DELETE", f"/{key}"), None)

    async def _get(self, group: KeyGroup, key: str, node: str | None) -> Json:
        source = self._source
        headers = dict[str, str]()
        start = 0
        end = None
        if node is None and source.random() < RANGE_READ_PROBABILITY:
            start = source.choice((0, 10, 29))
            end = start + source.choice((1, 70_000))
            headers["range"] = f"bytes={start}-{end - 1}"
        try:
            reply = await self._request("GET", f"/{key}", b"", headers, node)
        except S3RejectedError as error:
            if error.code != "NoSuchKey":
                raise
            group.last[key] = None
            return None
        tag = etag_of(reply)
        version = reply.headers.get("x-amz-version-id")
        group.last[key] = tag
        content = self._work.contents.check(key, tag, reply.body, start, end)
        result: dict[str, Json] = {"value": content.name}
        if version is not None:
            result["mod_revision"] = int(version, 16)
        return result

    async def _list_objects(self, group: KeyGroup, node: str | None) -> Json:
        reply = await self._request("GET", f"/{group.bucket}?list-type=2&prefix={group.prefix}", node=node)
        listed: dict[str, Json] = {}
        for element in parse(reply.body, "ListBucketResult").find_all("Contents"):
            key = f"{group.bucket}/{element.child_text('Key')}"
            tag = element.child_text("ETag") or ""
            content = self._work.contents.find(f"{key} in a listing", tag)
            if element.child_text("Size") != str(content.size):
                raise GuaranteeViolation(f"{key} is listed with {element.child_text('Size')} bytes, not {content.size}")
            listed[key] = {"value": content.name}
        if unexpected := listed.keys() - set(group.keys):
            raise GuaranteeViolation(f"{min(unexpected)} is listed but was never written")
        return {"succeeded": True, "results": [listed.get(key) for key in group.keys]}

    async def _upload(self, group: KeyGroup, key: str) -> None:
        """Performs a multipart upload, and completes or aborts it."""
        source = self._source
        sizes = tuple(source.choice(PART_BYTES) for _ in range(source.randint(1, 3)))
        content = self._work.new_content(self._who, sum(sizes), sizes)
        try:
            begun = await self._request("POST", f"/{key}?uploads")
            upload = parse(begun.body, "InitiateMultipartUploadResult").child_text("UploadId")
            for number, part in enumerate(content.parts, 1):
                reply = await self._request("PUT", f"/{key}?partNumber={number}&uploadId={upload}", part)
                self._check_etag(reply, etag(part), f"part {number} of {content.name}")
            if source.random() < ABORT_PROBABILITY:
                await self._request("DELETE", f"/{key}?uploadId={upload}")
                if source.random() < 0.5:
                    return
                # Completing an aborted upload must fail.
                await self._request("POST", f"/{key}?uploadId={upload}", _complete_upload_body(content))
                raise GuaranteeViolation(f"{key}: {content.name} was aborted, and then completed")
        except (S3RejectedError, IndefiniteError):
            return
        await self._run_and_record(
            group, "put", key, content.name, self._complete_upload(group, key, f"{upload}", content)
        )

    async def _complete_upload(self, group: KeyGroup, key: str, upload: str, content: Content) -> Json:
        """Completes an upload, retrying indefinite failures as real clients do. It must take effect at most once."""
        tag = self._work.contents.add(content)
        target = f"/{key}?uploadId={upload}"
        reply: FetchResponse | None = None
        attempts = 0
        while reply is None:
            attempts += 1
            try:
                reply = await self._request("POST", target, _complete_upload_body(content))
            except IndefiniteError:
                if attempts == COMPLETIONS_MAX:
                    raise
            except S3RejectedError as error:
                if attempts > 1:
                    # The first request may have succeeded, and another client may have replaced the object since.
                    raise IndefiniteError(str(error)) from error
                raise
        returned_etag = parse(reply.body.strip(), "CompleteMultipartUploadResult").child_text("ETag")
        if returned_etag != f'"{tag}"':
            raise GuaranteeViolation(f"{key}: {content.name} was completed as {returned_etag} instead of {tag}")
        group.last[key] = tag
        return self._record_object_version(key, reply, content.name)

    def _check_etag(self, reply: FetchResponse, tag: str, what: str) -> None:
        if etag_of(reply) != tag:
            raise GuaranteeViolation(f"{what} was stored as {etag_of(reply)} instead of {tag}")


async def _retry_until_success(attempt: Callable[[], Awaitable[bool]]) -> bool:
    """Calls `attempt` until it returns True, at most ATTEMPTS_MAX times. Returns whether it succeeded."""
    for _ in range(ATTEMPTS_MAX):
        if await attempt():
            return True
        await asyncio.sleep(RETRY_DELAY_S)
    return False


def etag_of(reply: FetchResponse) -> str:
    """Returns a response's ETag, without quotes."""
    return (reply.headers.get("etag") or "").strip('"')


def _complete_upload_body(content: Content) -> bytes:
    parts = "".join(
        f"<Part><PartNumber>{number}</PartNumber><ETag>{etag(part)}</ETag></Part>"
        for number, part in enumerate(content.parts, 1)
    )
    return f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
