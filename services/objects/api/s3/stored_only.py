"""The operations for bucket configurations that have no effect, except for the website, which `settings.py` lists."""

import re
from collections.abc import Iterator
from typing import NamedTuple

from services.objects.api.s3.operation import XML, ResourceLevel, S3Operation, S3Request, S3Response, xml_response
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.buckets import GetBucket, SetBucketSetting
from services.objects.rules.stored_only import parse_stored_only
from services.objects.xml_documents import Content, content_of, malformed_xml_error, parse, render

CONFIGURATIONS_MAX = 100
"""The maximum number of configurations of one kind in a bucket. They fit on one page of S3's listing."""
TOTAL_BYTES_MAX = 128 << 10
"""Their maximum total size. Members send a bucket's whole record to each other, also to list buckets."""
_is_id = re.compile(r"[A-Za-z0-9_.-]{1,64}").fullmatch


async def _read_settings(call: S3Request) -> dict[str, bytes]:
    bucket = await call.store.metadata.query(GetBucket(bucket=call.bucket))
    return bucket.settings


class DefaultedSetting(NamedTuple):
    """A configuration that every bucket has."""

    subresource: str
    title: str
    """The operation name without its Get or Put prefix."""
    permission: str
    """The policy action without its `s3:Get` or `s3:Put` prefix."""
    root: str
    default: Content = ()

    def operations(self) -> Iterator[S3Operation]:
        for verb, respond in (("Get", self._get), ("Put", self._put)):
            action = f"s3:{verb}{self.permission}"
            yield S3Operation(verb + self.title, verb.upper(), ResourceLevel.BUCKET, action, respond, self.subresource)

    async def _get(self, call: S3Request) -> S3Response:
        settings = await _read_settings(call)
        document = settings.get(self.subresource) or render(self.root, self.default)
        return S3Response(200, {"content-type": XML}, document)

    async def _put(self, call: S3Request) -> S3Response:
        document = await call.read_document()
        parse_stored_only(document, self.root)
        await call.store.metadata.propose(
            SetBucketSetting(bucket=call.bucket, name=self.subresource, document=document)
        )
        return S3Response()


class NamedSettings(NamedTuple):
    """A kind of configuration of which a bucket can have several. Each is stored as the setting `SUBRESOURCE/ID`."""

    subresource: str
    root: str
    """The root element, which is also part of the names of the operations and actions."""
    list_root: str

    def operations(self) -> Iterator[S3Operation]:
        read = f"s3:Get{self.root}"
        write = f"s3:Put{self.root}"
        level = ResourceLevel.BUCKET
        name = self.subresource
        yield S3Operation(f"ListBucket{self.root}s", "GET", level, read, self._list, name)
        yield S3Operation(f"GetBucket{self.root}", "GET", level, read, self._get, f"{name}&id")
        yield S3Operation(f"PutBucket{self.root}", "PUT", level, write, self._put, name, parameters=("id",))
        yield S3Operation(f"DeleteBucket{self.root}", "DELETE", level, write, self._delete, name, parameters=("id",))

    def _setting_name(self, call: S3Request) -> str:
        configuration_id = call.query.get("id", "")
        if not _is_id(configuration_id):
            message = "The ID must consist of 1 to 64 letters, digits, periods, dashes and underscores."
            raise S3Error(ErrorCode.INVALID_ARGUMENT, message, ArgumentName="id")
        return f"{self.subresource}/{configuration_id}"

    async def _read_all(self, call: S3Request) -> dict[str, bytes]:
        settings = await _read_settings(call)
        return {name: settings[name] for name in sorted(settings) if name.startswith(f"{self.subresource}/")}

    async def _list(self, call: S3Request) -> S3Response:
        if call.query.get("continuation-token"):
            raise S3Error(ErrorCode.INVALID_ARGUMENT, "The continuation token provided is incorrect")
        documents = await self._read_all(call)
        elements = [(self.root, content_of(parse(document, self.root))) for document in documents.values()]
        return xml_response(self.list_root, [("IsTruncated", False), *elements])

    async def _get(self, call: S3Request) -> S3Response:
        settings = await _read_settings(call)
        document = settings.get(self._setting_name(call))
        if document is None:
            raise S3Error(ErrorCode.NO_SUCH_CONFIGURATION)
        return S3Response(200, {"content-type": XML}, document)

    async def _put(self, call: S3Request) -> S3Response:
        name = self._setting_name(call)
        document = await call.read_document()
        if parse_stored_only(document, self.root).child_text("Id") != call.query["id"]:
            raise malformed_xml_error("The document's Id differs from the id parameter.")
        documents = await self._read_all(call)
        documents[name] = document
        if len(documents) > CONFIGURATIONS_MAX or sum(map(len, documents.values())) > TOTAL_BYTES_MAX:
            raise S3Error(ErrorCode.TOO_MANY_CONFIGURATIONS)
        await call.store.metadata.propose(SetBucketSetting(bucket=call.bucket, name=name, document=document))
        return S3Response(204)

    async def _delete(self, call: S3Request) -> S3Response:
        await self._get(call)  # Raises S3Error if the configuration does not exist.
        delete = SetBucketSetting(bucket=call.bucket, name=self._setting_name(call), document=None)
        await call.store.metadata.propose(delete)
        return S3Response(204)


_SETTINGS: tuple[DefaultedSetting | NamedSettings, ...] = (
    DefaultedSetting("logging", "BucketLogging", "BucketLogging", "BucketLoggingStatus"),
    DefaultedSetting(
        "accelerate", "BucketAccelerateConfiguration", "AccelerateConfiguration", "AccelerateConfiguration"
    ),
    DefaultedSetting(
        "requestPayment",
        "BucketRequestPayment",
        "BucketRequestPayment",
        "RequestPaymentConfiguration",
        (("Payer", "BucketOwner"),),
    ),
    NamedSettings("analytics", "AnalyticsConfiguration", "ListBucketAnalyticsConfigurationResult"),
    NamedSettings(
        "intelligent-tiering", "IntelligentTieringConfiguration", "ListBucketIntelligentTieringConfigurationsOutput"
    ),
    NamedSettings("inventory", "InventoryConfiguration", "ListInventoryConfigurationsResult"),
    NamedSettings("metrics", "MetricsConfiguration", "ListMetricsConfigurationsResult"),
)
OPERATIONS = tuple(operation for setting in _SETTINGS for operation in setting.operations())
