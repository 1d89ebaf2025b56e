"""Executes the steps of one YAML test, as the README of Elasticsearch's `rest-api-spec` defines them.

Deprecation warnings are not compared, and `node_selector` has no effect.
"""

import json
import operator
import re
from contextlib import closing
from http.client import HTTPConnection
from typing import Any
from urllib.parse import quote, urlencode

import yaml

REQUEST_S_MAX = 60
_STATUSES = {
    "bad_request": 400, "unauthorized": 401, "forbidden": 403, "missing": 404, "request_timeout": 408, "conflict": 409,
    "unavailable": 503,
}  # fmt: skip
_COMPARISONS = {"gt": operator.gt, "gte": operator.ge, "lt": operator.lt, "lte": operator.le}
_IGNORED_OPTIONS = ("warnings", "allowed_warnings", "node_selector")


class StepFailed(Exception):
    """A response differs from what the test expects."""


def send(address: str, method: str, target: str, body: bytes | None = None, headers: Any = None) -> tuple[int, Any]:
    """Returns the status and the decoded body of a response."""
    headers = {"content-type": "application/json"} | {key.lower(): value for key, value in (headers or {}).items()}
    with closing(HTTPConnection(address, timeout=REQUEST_S_MAX)) as connection:
        connection.request(method, target, body, headers)
        response = connection.getresponse()
        content = response.read().decode()
        media_type = response.getheader("content-type", "")
    if content and "json" in media_type:
        return response.status, json.loads(content)
    return response.status, yaml.safe_load(content) if "yaml" in media_type else content


def _text(value: Any) -> str:
    if isinstance(value, list):
        return ",".join(map(_text, value))
    return str(value).lower() if isinstance(value, bool) else "" if value is None else str(value)


def _encode(body: Any, is_lines: bool) -> bytes:
    if is_lines and isinstance(body, list):
        return b"".join(_encode(line, False).strip() + b"\n" for line in body)
    return (body if isinstance(body, str) else json.dumps(body)).encode()


def _equal(actual: Any, expected: Any) -> bool:
    """Compares two JSON values. Unlike in Python, a boolean differs from a number."""
    if isinstance(expected, dict):
        same_keys = isinstance(actual, dict) and actual.keys() == set(map(str, expected))
        return same_keys and all(_equal(actual[str(key)], value) for key, value in expected.items())
    if isinstance(expected, list):
        return isinstance(actual, list) and len(actual) == len(expected) and all(map(_equal, actual, expected))
    return isinstance(actual, bool) == isinstance(expected, bool) and bool(actual == expected)


def _holds(assertion: str, actual: Any, expected: Any) -> bool:
    match assertion:
        case "match" if isinstance(expected, str) and (pattern := re.fullmatch(r"/(.*)/", expected.strip(), re.DOTALL)):
            return isinstance(actual, str) and re.search(pattern[1], actual, re.VERBOSE) is not None
        case "match":
            return _equal(actual, expected)
        case "length":
            return isinstance(actual, str | list | dict) and len(actual) == expected
        case "contains":
            return isinstance(actual, list) and any(
                expected.items() <= each.items() if isinstance(each, dict) else each == expected for each in actual
            )
        case "is_true" | "is_false":
            return (actual is None or str(actual).lower() in ("", "false", "0")) == (assertion == "is_false")
    return isinstance(actual, int | float | str) and bool(_COMPARISONS[assertion](actual, expected))


class Session:
    """The last response and the saved values of one test. `apis` has the descriptions of the operations."""

    def __init__(self, address: str, apis: dict[str, Any]) -> None:
        self._address = address
        self._apis = apis
        self._saved: dict[str, Any] = {"body": None}

    def run(self, step: dict[str, Any]) -> None:
        """Raises StepFailed."""
        ((kind, argument),) = step.items()
        if kind == "do":
            self._request(self._substitute(argument))
        elif kind == "set":
            self._saved |= {name: self._select(path) for path, name in argument.items()}
        elif kind != "skip":
            for path, expected in argument.items() if isinstance(argument, dict) else [(argument, None)]:
                if not _holds(kind, actual := self._select(path), self._substitute(expected)):
                    raise StepFailed(f"{kind} {path}: expected {expected!r}, found {actual!r}")

    def _substitute(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {self._substitute(key): self._substitute(each) for key, each in value.items()}
        if isinstance(value, list):
            return list(map(self._substitute, value))
        if not isinstance(value, str):
            return value
        if value.startswith("$") and value[1:] in self._saved:
            return self._saved[value[1:]]
        return re.sub(r"\$\{(\w+)}", lambda name: str(self._saved.get(name[1], name[0])), value)

    def _select(self, path: Any) -> Any:
        value = self._saved["body"]
        parts = re.split(r"(?<!\\)\.", _text(path))
        for part in filter(None, parts[parts[0] == "$body" :]):
            key = str(self._substitute(part.replace("\\.", ".")))
            if isinstance(value, list) and key.isdigit() and int(key) < len(value):
                value = value[int(key)]
            elif isinstance(value, dict):
                value = next(iter(value), None) if key == "_arbitrary_key_" else value.get(key)
            elif value is not None:  # Otherwise, `is_false: hits.hits.0._source` would hold without any hit.
                raise StepFailed(f"{path}: {value!r} has no element {key}")
        return value

    def _request(self, options: dict[str, Any]) -> None:
        options = {key: value for key, value in options.items() if key not in _IGNORED_OPTIONS}
        error = options.pop("catch", None)
        headers = options.pop("headers", None)
        ((name, given),) = options.items()
        api = self._apis[name]
        parameters = dict(given or {})
        body = parameters.pop("body", None)
        ignored = _text(parameters.pop("ignore", "")).split(",")
        paths = [each for each in api["url"]["paths"] if each.get("parts", {}).keys() <= parameters.keys()]
        if error == "param":  # The test expects its own client to reject the request.
            return
        if not paths:
            raise StepFailed(f"{name} has no path for {sorted(parameters)}")
        path = max(paths, key=lambda each: len(each.get("parts", ())))
        target = re.sub(r"{(\w+)}", lambda part: quote(_text(parameters.pop(part[1])), safe=",*"), path["path"])
        query = urlencode({key: _text(value) for key, value in parameters.items()})
        method = "POST" if body is not None and "POST" in path["methods"][1:] else path["methods"][0]
        content = None if body is None else _encode(body, (api.get("body") or {}).get("serialize") == "bulk")
        status, result = send(self._address, method, f"{target}?{query}".rstrip("?"), content, headers)
        self._saved["body"] = status == 200 if method == "HEAD" else result
        if error is None:
            is_expected = status < 400 or str(status) in ignored or (method == "HEAD" and status == 404)
        elif error.startswith("/"):
            cause = result.get("error") if isinstance(result, dict) else result
            is_expected = status >= 400 and re.search(error[1:-1], _java_text(cause)) is not None
        else:
            is_expected = status == _STATUSES[error] if error in _STATUSES else status >= 400
            is_expected &= error in _STATUSES or status not in _STATUSES.values() or status == 503
        if not is_expected:
            reason = result.get("error", result) if isinstance(result, dict) else result
            reason = reason.get("reason", reason) if isinstance(reason, dict) else reason
            raise StepFailed(f"{name}: expected {error or 'success'}, found {status} {reason}")


def _java_text(value: Any) -> str:
    """Formats an error as Java formats a map, because the suite's patterns are written for that text."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key}={_java_text(each)}" for key, each in value.items()) + "}"
    return "[" + ", ".join(map(_java_text, value)) + "]" if isinstance(value, list) else _text(value)
