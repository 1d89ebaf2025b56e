"""The admin page of the request log. It shows key names, so it needs root's token even in a cluster without users.

    GET /requests?start=0&reader=NAME&record_s=5&details=messages,traces

`start` is the number of the first wanted entry. `record_s` keeps the log recording for that long on behalf of `reader`.
"""

from collections.abc import Sequence
from typing import Annotated, cast
from urllib.parse import parse_qsl

import msgspec

from cluster.pipeline.log_entry import RECORD_S_MAX
from cluster.pipeline.request_log import Detail, RequestLog
from cluster.pipeline.root_token import RootTokenCheck
from net.http import HttpError, Request, Response, json_response

QUERY_FIELDS_MAX = 8


class _Query(msgspec.Struct, forbid_unknown_fields=True):
    start: Annotated[int, msgspec.Meta(ge=0)] | None = None
    reader: Annotated[str, msgspec.Meta(max_length=64)] = ""
    record_s: Annotated[float, msgspec.Meta(ge=0, le=RECORD_S_MAX)] | None = None
    details: Annotated[str, msgspec.Meta(pattern=r"^((messages|traces|hints)(,(messages|traces|hints)){0,2})?\Z")] = ""


class RequestLogPage:
    """Serves a process's request log to the holders of the cluster key."""

    def __init__(self, log: RequestLog, cluster_keys: Sequence[bytes]) -> None:
        self._log = log
        self._require_root = RootTokenCheck(cluster_keys, "the request log")

    async def __call__(self, request: Request) -> Response:
        self._require_root(request)
        try:
            fields = dict(parse_qsl(request.query, keep_blank_values=True, max_num_fields=QUERY_FIELDS_MAX))
            query = msgspec.convert(fields, _Query, strict=False)
        except (ValueError, msgspec.ValidationError) as error:
            raise HttpError(400, str(error)) from error
        page = self._log.read(query.start)
        if query.record_s is not None:
            details = cast("frozenset[Detail]", frozenset(filter(None, query.details.split(","))))
            self._log.record_for(query.reader, query.record_s, details)
        return json_response(page)
