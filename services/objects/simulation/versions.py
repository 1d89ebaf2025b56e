"""A workload on a versioned bucket. Version IDs are recorded as revisions, so that the checker knows their order.

Clients delete versions by ID, but never the latest known one, so the current version must not change. At the end, each
key's latest versions are deleted one by one, and the next older version must become current.
"""

from itertools import islice, pairwise

from lab.sim.scenario_config import GuaranteeViolation, InvariantViolation
from runtime import Runtime
from services.objects.simulation.client import IndefiniteError, S3Client, S3RejectedError
from services.objects.simulation.workload import ObjectsClient, ObjectsWorkload, etag_of
from services.objects.xml_documents import Element, parse

ENABLED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
OLD_VERSION_PROBABILITY = 0.25
DELETE_PROBABILITY = 0.4
"""The probability that an operation on an old version deletes it instead of reading it."""
FINAL_DELETIONS_MAX = 4
"""Maximum number of versions deleted per key in the final check."""


class VersionedWorkload(ObjectsWorkload):
    """A workload that writes to one versioned bucket."""

    buckets = ("apples",)
    """The workload's bucket names: only one, because version IDs of different buckets are not comparable."""

    async def create_buckets(self, runtime: Runtime) -> None:
        await super().create_buckets(runtime)
        await S3Client(runtime, self.credentials).request_with_retry(
            self.nodes[0], "PUT", f"/{self.buckets[0]}?versioning", ENABLED
        )

    def new_client(self, who: str, runtime: Runtime) -> "VersionedClient":
        return VersionedClient(self, who, runtime)

    async def verify_all_nodes(self, runtime: Runtime) -> None:
        await super().verify_all_nodes(runtime)
        client = self.new_client("auditor", runtime)
        for key in [key for group in self.groups for key in group.keys]:
            for node in self.nodes:
                await client.check_versions(key, node)

    async def check_version_deletions(self, runtime: Runtime) -> None:
        client = self.new_client("auditor", runtime)
        for key in [key for group in self.groups for key in group.keys]:
            await client.check_latest_version_deletion(key)


class VersionedClient(ObjectsClient):
    """A client that also reads and deletes versions by their ids."""

    async def run_operation(self) -> None:
        source = self._source
        if source.random() > OLD_VERSION_PROBABILITY:
            await super().run_operation()
            return
        known = self._work.versions
        keys = [key for key in self._work.pick_key_group(source).keys if len(known[key].stored) > 1]
        if not keys:
            return
        key = source.choice(keys)
        wanted_versions = sorted(known[key].stored.keys() - known[key].unwanted)
        old = wanted_versions[:-1]
        try:
            if old and source.random() < DELETE_PROBABILITY:
                version = source.choice(old)
                known[key].unwanted.add(version)
                await self._request("DELETE", f"/{key}?versionId={version}")
                known[key].deleted.add(version)
            elif old:
                await self.read_version(key, source.choice(old))
        except (S3RejectedError, IndefiniteError):
            return

    async def read_version(self, key: str, version: str) -> None:
        """Reads a version and checks that it is unchanged. Raises InvariantViolation, S3RejectedError,
        IndefiniteError.
        """
        known = self._work.versions[key]
        name = known.stored[version]
        try:
            reply = await self._request("GET", f"/{key}?versionId={version}")
        except S3RejectedError as error:
            if error.code == "NoSuchVersion" and version not in known.unwanted:
                raise GuaranteeViolation(f"{key} has lost its version {version}, {name}") from error
            if error.code == "MethodNotAllowed" and name is None:
                return
            raise
        content = self._work.contents.check(key, etag_of(reply), reply.body)
        if version in known.deleted and version not in known.unwanted:
            raise GuaranteeViolation(f"{key} has its version {version} again")
        if content.name != name:
            raise GuaranteeViolation(f"{key}: version {version} was {name}, and is {content.name}")

    async def check_versions(self, key: str, node: str) -> list[tuple[str, str | None]]:
        """Checks a node's version listing against the known versions. Returns the listing, newest first."""
        known = self._work.versions[key]
        listed = [self._parse_listed_version(element) for element in await self._list_versions(key, node)]
        ids = [version for version, _ in listed]
        names = [name for _, name in listed if name is not None]
        problem = ""
        if lost := known.stored.keys() - known.unwanted - set(ids):
            problem = f"lost {min(lost)}"
        elif resurrected := known.deleted & set(ids):
            problem = f"has {min(resurrected)} again, which was deleted"
        elif ids != sorted(ids, reverse=True):
            problem = f"lists its versions in the order {ids}"
        elif len(set(names)) < len(names):
            problem = f"has one content twice: {names}"
        elif changed := [version for version, name in listed if known.stored.get(version, name) != name]:
            problem = f"has another content in {changed[0]}"
        if problem:
            raise GuaranteeViolation(f"{key} at {node} {problem}")
        return listed

    async def check_latest_version_deletion(self, key: str) -> None:
        """Repeatedly deletes the latest version and checks that the previous one becomes current."""
        versions = await self.check_versions(key, self._work.nodes[0])
        for (version, _), (previous, name) in islice(pairwise(versions), FINAL_DELETIONS_MAX):
            self._work.versions[key].unwanted.add(version)
            await self._s3.request_with_retry(self._work.nodes[0], "DELETE", f"/{key}?versionId={version}")
            reply = await self._s3.request_with_retry(self._source.choice(self._work.nodes), "GET", f"/{key}")
            current_name = None if reply is None else self._work.contents.check(key, etag_of(reply), reply.body).name
            if current_name != name:
                raise InvariantViolation(
                    "audit", f"{key}: after deleting {version}, expected {previous} ({name}) but found {current_name}"
                )

    async def _list_versions(self, key: str, node: str) -> list[Element]:
        bucket, _, name = key.partition("/")
        reply = await self._s3.request_with_retry(node, "GET", f"/{bucket}?versions&prefix={name}")
        listed = parse(reply.body, "ListVersionsResult").children if reply is not None else []
        return [element for element in listed if element.name in ("Version", "DeleteMarker")]

    def _parse_listed_version(self, element: Element) -> tuple[str, str | None]:
        """Returns the version ID and the name of its content, which is None for a delete marker."""
        tag = element.child_text("ETag")
        name = None if tag is None else self._work.contents.find(f"{element.child_text('Key')} in a listing", tag).name
        return element.child_text("VersionId") or "", name
