"""Cross-origin resource sharing (CORS) for buckets.

https://fetch.spec.whatwg.org/#http-cors-protocol
"""

from collections.abc import Mapping
from dataclasses import dataclass

from services.objects.errors import ErrorCode, S3Error
from services.objects.records import Bucket
from services.objects.xml_documents import Element, cache_by_document, malformed_xml_error, parse

SETTING = "cors"
RULES_MAX = 100
HEADERS_MAX = 200
"""Maximum number of headers in a preflight request, because each is compared with all rules."""
_METHODS = frozenset({"GET", "PUT", "POST", "DELETE", "HEAD"})


@dataclass(frozen=True, slots=True)
class CorsRule:
    """A rule that allows certain requests from certain origins."""

    origins: tuple[str, ...]
    """Origin patterns, each with at most one `*`."""
    methods: tuple[str, ...]
    headers: tuple[str, ...]
    """Header name patterns in lower case, each with at most one `*`."""
    exposed: tuple[str, ...]
    """The response headers that cross-origin web pages may read."""
    max_age_s: str | None
    """Seconds for which a browser may cache the preflight response."""

    def response_headers(self, origin: str, method: str, headers: list[str]) -> dict[str, str] | None:
        """Returns the CORS response headers, or None if the rule does not match the request."""
        pattern = next((allowed for allowed in self.origins if _matches(allowed, origin)), None)
        if pattern is None or method not in self.methods:
            return None
        for header in headers:
            if not any(_matches(allowed, header) for allowed in self.headers):
                return None
        response = {
            "access-control-allow-origin": "*" if pattern == "*" else origin,
            "access-control-allow-methods": ", ".join(self.methods),
            "vary": "Origin, Access-Control-Request-Headers, Access-Control-Request-Method",
        }
        if pattern != "*":
            response["access-control-allow-credentials"] = "true"
        if headers:
            response["access-control-allow-headers"] = ", ".join(headers)
        if self.exposed:
            response["access-control-expose-headers"] = ", ".join(self.exposed)
        if self.max_age_s is not None:
            response["access-control-max-age"] = self.max_age_s
        return response


def cors_headers(bucket: Bucket, method: str, headers: Mapping[str, str]) -> dict[str, str]:
    """Returns the CORS response headers for a request to `bucket`. Header names are in lower case."""
    document = bucket.settings.get(SETTING)
    origin = headers.get("origin")
    if document is None or origin is None:
        return {}
    names = [name.strip().lower() for name in headers.get("access-control-request-headers", "").split(",")]
    if len(names) > HEADERS_MAX:
        return {}
    method = headers.get("access-control-request-method", method)
    for rule in parse_cors(document):
        response = rule.response_headers(origin, method, [name for name in names if name])
        if response is not None:
            return response
    return {}


_CORS_DENIED_MESSAGE = (
    "CORSResponse: This CORS request is not allowed. This is usually because the evalution of Origin, request method /"
    " Access-Control-Request-Method or Access-Control-Request-Headers are not whitelisted by the resource's CORS spec."
)
"""The error message for a denied CORS request, spelled exactly as in S3."""


def preflight_response_headers(bucket: Bucket, headers: Mapping[str, str]) -> dict[str, str]:
    """Returns the headers of a preflight response. Raises S3Error (BadRequest, AccessForbidden)."""
    if "origin" not in headers:
        raise S3Error(ErrorCode.BAD_REQUEST, "Insufficient information. Origin request header needed.")
    if headers.get("access-control-request-method") not in _METHODS:
        raise S3Error(ErrorCode.BAD_REQUEST, "Invalid Access-Control-Request-Method")
    if SETTING not in bucket.settings:
        raise S3Error(ErrorCode.ACCESS_FORBIDDEN, "CORSResponse: CORS is not enabled for this bucket.")
    response = cors_headers(bucket, "OPTIONS", headers)
    if not response:
        raise S3Error(ErrorCode.ACCESS_FORBIDDEN, _CORS_DENIED_MESSAGE)
    return response


@cache_by_document
def parse_cors(document: bytes) -> tuple[CorsRule, ...]:
    """Parses a CORSConfiguration document into its rules. Raises S3Error (MalformedXML, InvalidRequest)."""
    rules = tuple(_parse_rule(element) for element in parse(document, "CORSConfiguration").find_all("CORSRule"))
    if not 1 <= len(rules) <= RULES_MAX:
        raise malformed_xml_error()
    return rules


def _parse_rule(element: Element) -> CorsRule:
    def child_texts(name: str) -> tuple[str, ...]:
        return tuple(child.text.strip() for child in element.find_all(name))

    origins = child_texts("AllowedOrigin")
    methods = child_texts("AllowedMethod")
    headers = child_texts("AllowedHeader")
    max_age_s = element.child_text("MaxAgeSeconds")
    exposed = child_texts("ExposeHeader")
    if not all(name.isascii() and name.isprintable() for name in exposed):
        raise S3Error(
            ErrorCode.INVALID_REQUEST, "ExposeHeader contains characters that are not valid in a header name."
        )
    is_max_age_valid = max_age_s is None or (max_age_s.isascii() and max_age_s.isdecimal())
    if not origins or not methods or not is_max_age_valid:
        raise malformed_xml_error()
    for method in methods:
        if method not in _METHODS:
            message = f"Found unsupported HTTP method in CORS config. Unsupported method is {method}"
            raise S3Error(ErrorCode.INVALID_REQUEST, message)
    for name, patterns in (("AllowedOrigin", origins), ("AllowedHeader", headers)):
        for pattern in patterns:
            if pattern.count("*") > 1:
                raise S3Error(ErrorCode.INVALID_REQUEST, f'{name} "{pattern}" can not have more than one wildcard.')
    return CorsRule(origins, methods, tuple(map(str.lower, headers)), exposed, max_age_s)


def _matches(pattern: str, text: str) -> bool:
    """Matches a pattern with at most one `*`. A regular expression would take many times the pattern's memory."""
    if "*" not in pattern:
        return text == pattern
    prefix, _, suffix = pattern.partition("*")
    return text.startswith(prefix) and text.endswith(suffix, len(prefix))
