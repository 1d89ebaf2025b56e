"""The codes of the errors that the gateway generates itself. They appear in the request log and as metric labels."""

UNAUTHENTICATED = "UNAUTHENTICATED"
FORBIDDEN = "FORBIDDEN"
CREDENTIAL_EXPIRED = "CREDENTIAL_EXPIRED"
NO_ROUTE = "NO_ROUTE"
NO_ROUTE_TEXT = "no route matches this request"
OVERLOADED = "OVERLOADED"
CIRCUIT_OPEN = "CIRCUIT_OPEN"
FIXED_RESPONSE = "FIXED_RESPONSE"
INJECTED_FAULT = "INJECTED_FAULT"

_BY_STATUS = {
    401: UNAUTHENTICATED,
    403: FORBIDDEN,
    405: "METHOD_NOT_ALLOWED",
    408: "REQUEST_TIMEOUT",
    413: "CONTENT_TOO_LARGE",
    414: "URI_TOO_LONG",
    421: "MISDIRECTED_REQUEST",
    429: "TOO_MANY_REQUESTS",
    431: "HEADERS_TOO_LARGE",
    501: "NOT_IMPLEMENTED",
    502: "BAD_GATEWAY",
    504: "GATEWAY_TIMEOUT",
    505: "VERSION_NOT_SUPPORTED",
}


def default_error_code(status: int) -> str:
    """Returns the code of an error response that has no more specific one."""
    return _BY_STATUS.get(status) or ("BAD_REQUEST" if status < 500 else "UNAVAILABLE")


def upstream_error_code(reason: str) -> str:
    """Returns the code of a request that has failed for one of the reasons in `Upstream.failures`."""
    return f"UPSTREAM_{reason.upper().replace(' ', '_')}"
