"""The table of all S3 operations, and the router that selects one for a request.

To add an operation, write its function in the module for its topic and add it to that module's table.
"""

from collections.abc import Iterable

from cluster.aws.sigv4 import QUERY_PARAMETERS
from services.objects.api.s3 import (
    acls,
    buckets,
    control,
    copying,
    listing,
    notifications,
    object_settings,
    post_object,
    reading,
    settings,
    stored_only,
    uploads,
    users,
    writing,
)
from services.objects.api.s3.operation import ResourceLevel, S3Operation
from services.objects.errors import ErrorCode, S3Error

OPERATIONS: tuple[S3Operation, ...] = tuple(
    operation
    for module in (
        buckets, listing, reading, writing, copying, uploads, object_settings, post_object, settings, acls, users,
        notifications, control, stored_only,
    )
    for operation in module.OPERATIONS
)  # fmt: skip

_UNSUPPORTED_SUBRESOURCES = frozenset(
    [
        "abac", "accelerate", "analytics", "annotation", "default-storage-class", "intelligent-tiering", "inventory",
        "logging", "metadataConfiguration", "metadataTable", "metrics", "notification", "part", "replication",
        "requestPayment", "restore", "select", "session", "torrent", "website",
    ]
)  # fmt: skip
"""The S3 subresources that are rejected as unsupported, so that a GET does not return the object instead."""
_SIGNATURE_PARAMETERS = frozenset(
    {*QUERY_PARAMETERS, "AWSAccessKeyId", "Signature", "Expires", "content-md5", "content-type"}
)
"""Parameters of presigned URLs. Others begin with `x-amz-`."""

_Key = tuple[str, ResourceLevel, str, bool]
"""The method, the level, the subresource, and whether the request has a copy source."""


class Router:
    """Routes an HTTP request to its S3 operation."""

    def __init__(self, operations: Iterable[S3Operation] = OPERATIONS) -> None:
        """Indexes `operations` for routing. Raises ValueError if two operations match the same requests."""
        self._operations: dict[_Key, S3Operation] = {}
        self._subresources: set[str] = set()
        for operation in operations:
            key = (operation.method, operation.level, operation.subresource, operation.has_source)
            if key in self._operations:
                raise ValueError(f"{operation.name} and {self._operations[key].name} look the same")
            self._operations[key] = operation
            self._subresources.add(operation.subresource)
        names = {subresource.partition("=")[0] for subresource in self._subresources}
        self._routing_parameters = names | self._subresources | _UNSUPPORTED_SUBRESOURCES
        """The query parameters that can select an operation."""

    def find(
        self, method: str, level: ResourceLevel, query: dict[str, str], *, has_source: bool = False
    ) -> S3Operation:
        """Returns the matching operation. Raises S3Error (MethodNotAllowed, NotImplemented).

        Writes with unknown parameters are rejected: otherwise a request for a new S3 subresource would overwrite or
        delete the object. Custom parameters that begin with `x-` are allowed, as S3 documents.
        """
        if method == "OPTIONS":  # A CORS preflight carries the query of a request with another method.
            query = {}
        selected = None
        wrong_method_subresource = ""
        for name, value in query.items():
            if name not in self._routing_parameters:
                continue
            subresource = name if name in self._subresources else f"{name}={value}"
            operation = self._lookup(method, level, subresource, has_source=has_source)
            if operation is not None:
                if "id" in query:  # Selects one of the configurations that the subresource lists.
                    operation = self._operations.get((method, level, f"{subresource}&id", False), operation)
                selected = selected or operation
            elif name in _UNSUPPORTED_SUBRESOURCES and not value:
                raise S3Error(ErrorCode.NOT_IMPLEMENTED, Parameter=name)
            elif subresource in self._subresources:
                wrong_method_subresource = subresource
        if selected is None and wrong_method_subresource:
            raise S3Error(ErrorCode.METHOD_NOT_ALLOWED, Method=method, ResourceType=wrong_method_subresource.upper())
        selected = selected or self._lookup(method, level, "", has_source=has_source)
        if selected is None:
            raise S3Error(ErrorCode.METHOD_NOT_ALLOWED, Method=method, ResourceType=level.name)
        if method not in ("GET", "HEAD"):
            known = {selected.subresource, *selected.parameters}
            for name in query.keys() - known - _SIGNATURE_PARAMETERS:
                if not name.lower().startswith("x-"):
                    raise S3Error(ErrorCode.NOT_IMPLEMENTED, Parameter=name)
        return selected

    def _lookup(self, method: str, level: ResourceLevel, subresource: str, *, has_source: bool) -> S3Operation | None:
        """Returns the operation, or None. A copy source is ignored if no operation uses it."""
        operation = self._operations.get((method, level, subresource, has_source))
        if operation is None and has_source:
            return self._operations.get((method, level, subresource, False))
        return operation
