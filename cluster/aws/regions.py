"""The region of a request. It only labels the resources that the request creates: all regions share one namespace."""

import re
from urllib.parse import unquote

from cluster.spec import AWS_REGION
from net.http import Request

_find_scope = re.compile(r"/[0-9]{8}/([A-Za-z0-9-]{1,32})/[a-z0-9-]{1,32}/aws4_request").search


def signing_region(request: Request) -> str:
    """Returns the region of a request's signature, or the default region if it names none that fits into an ARN."""
    scope = _find_scope(request.headers.get("authorization") or unquote(request.query))
    return scope[1] if scope else AWS_REGION
