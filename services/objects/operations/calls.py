"""The calls of the object store's console pages. The S3 port requires a signature, so each needs the key."""

from functools import partial

from plugin.page_calls import Call, retried_call
from services.objects.operations.browsing import changes, listings, reads
from services.objects.operations.browsing.connection import OfBucket, OfVersion

_read = partial(retried_call, needs_key=True)
_change = partial(Call, needs_key=True, changes_data=True)

CALLS = {
    "buckets": _read(listings.list_buckets, listings.ListBuckets),
    "list": _read(listings.list_objects, listings.ListObjects),
    "versions": _read(listings.list_versions, listings.ListVersions),
    "get": _read(reads.get_object, OfVersion),
    "download": _read(reads.download, OfVersion),
    "create_bucket": _change(changes.create_bucket, OfBucket),
    "delete_bucket": _change(changes.delete_bucket, OfBucket),
    "put": _change(changes.put_object, changes.PutObject),
    "start_upload": _change(changes.start_upload, changes.NewObject),
    "upload_part": _change(changes.upload_part, changes.UploadPart),
    "complete_upload": _change(changes.complete_upload, changes.CompleteUpload),
    "abort_upload": _change(changes.abort_upload, changes.OfUpload),
    "delete": _change(changes.delete_object, changes.DeleteObject),
}
