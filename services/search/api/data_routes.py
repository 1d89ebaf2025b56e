"""Registers the APIs that read, write and search documents."""

from services.search.api.documents import DocumentApi
from services.search.api.rest import RestApi
from services.search.api.searches import SearchApi
from services.search.catalog_store import CatalogStore
from services.search.documents import DocumentStore
from services.search.searches import Searches


def add_data_routes(rest: RestApi, catalog: CatalogStore, documents: DocumentStore, searches: Searches) -> None:
    """Adds the operations on documents to the REST API."""
    DocumentApi(rest, catalog, documents)
    SearchApi(rest, documents, searches)
