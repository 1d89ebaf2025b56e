"""A pyiceberg catalog that contacts only the configured addresses, whatever a table's metadata names."""

import os
from typing import Any

from pyarrow.fs import AwsStandardS3RetryStrategy, FileSystem, S3FileSystem
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.exceptions import RESTError
from pyiceberg.io import FileIO, InputFile, OutputFile
from pyiceberg.io.pyarrow import PyArrowFile
from pyiceberg.typedef import EMPTY_DICT, Properties
from requests import Response, Session
from requests.adapters import HTTPAdapter

from net.bearer import INTERNAL_CLIENT
from services.tables.client.connection import Connection

CONNECT_TIMEOUT_S = 5.0
REQUEST_TIMEOUT_S = 30.0
S3_SCHEMES = ("s3", "s3a", "s3n")


def object_path(location: str) -> str:
    """Returns `BUCKET/KEY` for an S3 location. Raises ValueError for any other location, such as a local file."""
    scheme, _, path = location.partition("://")
    if scheme not in S3_SCHEMES:
        raise ValueError(f"the location {location[:200]!r} is not in the object store")
    return path


class WarehouseIO(FileIO):
    """Accesses S3 locations through one file system. Table properties cannot redirect it."""

    def __init__(self, filesystem: FileSystem) -> None:
        super().__init__()
        self.filesystem = filesystem

    def new_input(self, location: str) -> PyArrowFile:
        return PyArrowFile(location, object_path(location), self.filesystem)

    def new_output(self, location: str) -> PyArrowFile:
        return self.new_input(location)

    def delete(self, location: str | InputFile | OutputFile) -> None:
        self.filesystem.delete_file(object_path(location if isinstance(location, str) else location.location))


class _TimeoutAdapter(HTTPAdapter):
    """Adds a timeout to pyiceberg's requests, which would otherwise wait forever for a paused node."""

    def send(self, *arguments: Any, **options: Any) -> Response:
        return super().send(*arguments, **options | {"timeout": (CONNECT_TIMEOUT_S, REQUEST_TIMEOUT_S)})


class CatalogClient(RestCatalog):
    """A client of the cluster's catalog."""

    def __init__(self, connection: Connection, attempt: int = 0, *, is_internal: bool = False) -> None:
        """Connects to the catalog. Consecutive values of `attempt` select different nodes of the object store.

        The request log skips the requests of an internal client.
        """
        self._is_internal = is_internal
        if is_internal:
            os.environ["AWS_EXECUTION_ENV"] = INTERNAL_CLIENT  # The AWS SDK adds it to its user agent.
        # The AWS SDK in pyarrow would otherwise ask the EC2 metadata service for a region.
        os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
        scheme, _, endpoint = connection.s3_urls[attempt % len(connection.s3_urls)].partition("://")
        self._connection = connection
        self.io = WarehouseIO(
            S3FileSystem(
                access_key=connection.access_key,
                secret_key=connection.secret_key,
                session_token=connection.session_token or None,
                region=connection.region,
                scheme=scheme,
                endpoint_override=endpoint,
                connect_timeout=CONNECT_TIMEOUT_S,
                request_timeout=REQUEST_TIMEOUT_S,
                retry_strategy=AwsStandardS3RetryStrategy(max_attempts=3),
                allow_delayed_open=True,
                tls_ca_file_path=connection.tls.ca_file or None,
            )
        )
        super().__init__("orrery", uri=connection.catalog_url)

    def _create_session(self) -> Session:
        session = Session()
        tls = self._connection.tls
        session.trust_env = False  # Proxies and CA bundles in the environment do not apply to the cluster.
        session.headers["Content-Type"] = "application/json"
        if self._is_internal:
            session.headers["User-Agent"] = INTERNAL_CLIENT
        if self._connection.token:
            session.headers["Authorization"] = f"Bearer {self._connection.token}"
        if tls.ca_file:
            session.verify = tls.ca_file
            session.cert = (tls.certificate_file, tls.key_file)
        for prefix in ("http://", "https://"):
            session.mount(prefix, _TimeoutAdapter())
        return session

    def _load_file_io(self, properties: Properties = EMPTY_DICT, location: str | None = None) -> FileIO:
        return self.io

    def close(self) -> None:
        self._session.close()

    def metadata_locations(self) -> list[str]:
        """Returns the current metadata file of every table and view, all read at the same instant."""
        response = self._session.get(f"{self._connection.admin_url}/v1/tables/metadata-locations")
        if not response.ok:
            raise RESTError(f"cannot list the tables: {response.status_code} {response.text[:200]}")
        return list(response.json()["locations"])
