"""The server that `orrery search` uses: the one in OPENSEARCH_URL, or the search service of a local cluster."""

import asyncio
import os
import ssl
import time
from base64 import b64encode
from typing import Any

from net.http import HttpClient, HttpError, parse_url
from net.http.url import split_credentials
from plugin.errors import OperatorError
from plugin.local.discovery import NamedDirectory
from plugin.local.given_address import check_given_address, is_own_address
from plugin.local.state import ClusterDirectory
from plugin.service_api import request_blocking, request_json
from runtime.real import EventLoopNet
from services.search.operations.loading import RETRY_DELAYS_S, RETRYABLE_STATUSES

VARIABLE = "OPENSEARCH_URL"


def _given_url(data_dir: str) -> str:
    """Returns the URL in the environment, or an empty string if the command uses the cluster in `data_dir`."""
    url = os.environ.get(VARIABLE, "")
    if not url or isinstance(data_dir, NamedDirectory):
        return ""
    state = ClusterDirectory(data_dir).load()
    if state is not None and "search" in state.services:
        names_this_cluster = os.environ.get("ORRERY_DATA_DIR") or is_own_address(state, url)
        if names_this_cluster:
            return ""  # The directory has the cluster's credentials, and the addresses of all its nodes.
    check_given_address(data_dir, "search", VARIABLE, url)
    return url


def _index_row(row: dict[str, Any], name: str, documents: str, shards: str, size: str) -> dict[str, Any]:
    """Converts the description of an index. The other arguments are the keys of its values."""
    return {
        "name": row.get(name),
        "documents": int(row.get(documents) or 0),
        "shards": int(row[shards]),
        "source_bytes": int(row.get(size) or 0),
    }


class Server:
    """Sends blocking requests. Its methods raise OperatorError."""

    def __init__(self, data_dir: str) -> None:
        self._data_dir = data_dir
        self._url, self._credentials = split_credentials(_given_url(data_dir))

    def indexes(self) -> list[dict[str, Any]]:
        """Returns the name, the documents, the shards and the size of each index."""
        if self._url:
            rows = self.request("/_cat/indices?format=json&bytes=b&s=index&h=index,docs.count,pri,pri.store.size")
            return [_index_row(row, "index", "docs.count", "pri", "pri.store.size") for row in rows]
        rows = self.request("/v1/search/indexes")["indexes"]
        return [_index_row(row, "name", "documents", "shards", "source_bytes") for row in rows]

    def request(self, target: str, body: object = None, method: str = "") -> Any:
        """Sends an idempotent request, and retries it while the service responds that it is unavailable."""
        for delay_s in RETRY_DELAYS_S:
            try:
                return self._send(target, body, method)
            except OperatorError as error:
                if str(error).startswith("no process"):
                    raise OperatorError(f"{error}; start it with `orrery up --services search`") from error
                if getattr(error.__cause__, "status", None) not in RETRYABLE_STATUSES:
                    raise
            time.sleep(delay_s)
        return self._send(target, body, method)

    def _send(self, target: str, body: object, method: str) -> Any:
        if not self._url:
            return request_blocking("search", self._data_dir, target, body, method)
        try:
            return asyncio.run(self._send_to_url(target, body, method))
        except HttpError as error:
            raise OperatorError(error.message) from error
        except (OSError, ValueError) as error:
            raise OperatorError(f"cannot use {VARIABLE} ({self._url}): {error}; correct or unset it") from error

    async def _send_to_url(self, target: str, body: object, method: str) -> Any:
        url = parse_url(self._url.rstrip("/") + target)
        headers = [("content-type", "application/json")]
        if self._credentials:
            headers.append(("authorization", f"Basic {b64encode(self._credentials.encode()).decode()}"))
        tls = None
        if url.scheme == "https":
            tls = ssl.create_default_context(cafile=os.environ.get("OPENSEARCH_CA_CERTS"))
        http = HttpClient(EventLoopNet(), tls=tls)
        try:
            return await request_json(http, url, body, method, headers)
        finally:
            http.close()
