"""The admin page of the request log. It shows key names, so it needs root's token even in a cluster without users.

    GET /requests?start=0&reader=NAME&record_s=5&details=messages,traces

`start` is the number of the first wanted entry. `record_s` keeps the log recording for that long on behalf of `reader`.
"""

import hmac
from collections.abc import Sequence
from typing import Annotated, cast
from urllib.parse import parse_qsl

import msgspec

from cluster.pipeline.log_entry import RECORD_S_MAX
from cluster.pipeline.request_log import Detail, RequestLog
from cluster.users.tokens import ROOT, cluster_token
from net.http import HttpError, Request, Response

QUERY_FIELDS_MAX = 8


class _Query(msgspec.Struct, forbid_unknown_fields=True):
    start: Annotated[int, msgspec.Meta(ge=0)] | None = None
    reader: Annotated[str, msgspec.Meta(max_length=64)] = ""
    record_s: Annotated[float, msgspec.Meta(ge=0, le=RECORD_S_MAX)] | None = None
    details: Annotated[str, msgspec.Meta(pattern=r"^(|messages|traces|messages,traces)\Z")] = ""


class RequestLogPage:
    """Serves a process's request log to the holders of the cluster key."""

    def __init__(self, log: RequestLog, cluster_keys: Sequence[bytes]) -> None:
        self._log = log
        self._authorizations = [f"Bearer {cluster_token(key, ROOT)}".encode() for key in cluster_keys]

    async def __call__(self, request: Request) -> Response:
        if not self._authorizations:
            raise HttpError(403, "the request log needs a cluster key: set [membership] keys_file")
        authorization = request.headers.get("authorization", "").encode("latin-1")
        if not any(hmac.compare_digest(authorization, each) for each in self._authorizations):
            raise HttpError(403, "the request log needs root's token, which is derived from the cluster key")
        try:
            fields = dict(parse_qsl(request.query, keep_blank_values=True, max_num_fields=QUERY_FIELDS_MAX))
            query = msgspec.convert(fields, _Query, strict=False)
        except (ValueError, msgspec.ValidationError) as error:
            raise HttpError(400, str(error)) from error
        page = self._log.read(query.start)
        if query.record_s is not None:
            details = cast("frozenset[Detail]", frozenset(filter(None, query.details.split(","))))
            self._log.record_for(query.reader, query.record_s, details)
        return Response(200, msgspec.json.encode(page), "application/json")
