"""The headers and versions that Elasticsearch's clients require, with the setting `search.elasticsearch_clients`."""

import re

from msgspec.structs import replace

from net.http import Request, Response
from services.search.errors import SearchError

VERSIONS = {"7": "7.17.0", "8": "8.19.0", "9": "9.0.0"}
"""The version that is reported for each value of the media type's parameter `compatible-with`."""
_PRODUCT = ("x-elastic-product", "Elasticsearch")
_COMPATIBLE_WITH = re.compile(r"compatible-with=([0-9]{1,9})")
_MEDIA_TYPE = "media_type_header_exception"
_PRODUCT_CHECKERS = ("elasticsearch-py/", "elasticsearch-js/")
"""The user agents that reject every response without the product header. Other programs can omit that check."""


def _requested_major(http: Request) -> str:
    """Returns the major version in a request's vendor media type, or an empty string."""
    match = _COMPATIBLE_WITH.search(http.headers.get("accept", "") + http.headers.get("content-type", ""))
    return match[1] if match else ""


def elasticsearch_version(http: Request, *, is_enabled: bool) -> str:
    """Returns the version to report, or an empty string for a client of OpenSearch. Raises SearchError."""
    if not is_enabled:
        if (
            "vnd.elasticsearch" in http.headers.get("accept", "")
            and _requested_major(http) != "7"
            and http.headers.get("user-agent", "").startswith(_PRODUCT_CHECKERS)
        ):
            raise SearchError(
                _MEDIA_TYPE,
                "Elasticsearch's clients require the setting search.elasticsearch_clients; "
                "start the cluster with `--services elasticsearch`",
                406,
            )
        return ""
    if (major := _requested_major(http)) and major not in VERSIONS:
        raise SearchError(_MEDIA_TYPE, f"[compatible-with] must be one of [{', '.join(VERSIONS)}], but is [{major}]")
    return "" if http.headers.get("user-agent", "").startswith("opensearch") else VERSIONS[major or "7"]


def with_product_headers(http: Request, response: Response) -> Response:
    """Adds the product header, and the vendor media type if the request accepts it."""
    content_type = response.content_type
    major = _requested_major(http)
    if (
        major in VERSIONS
        and content_type == "application/json"
        and "vnd.elasticsearch" in http.headers.get("accept", "")
    ):
        content_type = f"application/vnd.elasticsearch+json;compatible-with={major}"
    return replace(response, content_type=content_type, headers=(*response.headers, _PRODUCT))
