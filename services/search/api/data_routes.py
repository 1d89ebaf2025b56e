"""Registers the APIs that read, write and search documents, and those of aliases."""

from services.search.api.aliases import AliasApi
from services.search.api.by_query import ByQueryApi
from services.search.api.documents import DocumentApi
from services.search.api.field_caps import FieldCapsApi
from services.search.api.inspection import InspectionApi
from services.search.api.lookups import Lookups
from services.search.api.points import PointApi
from services.search.api.reads import ReadApi
from services.search.api.rest import RestApi
from services.search.api.search_runner import SearchRunner
from services.search.api.searches import SearchApi
from services.search.api.tasks import TaskApi
from services.search.catalog.store import CatalogStore
from services.search.coordinator.searches import Searches
from services.search.store.documents import DocumentStore


def add_data_routes(rest: RestApi, catalog: CatalogStore, documents: DocumentStore, searches: Searches) -> None:
    """Adds the operations on documents and aliases to the REST API."""
    rest.new_budget = catalog.budget
    runner = SearchRunner(catalog, searches, Lookups(catalog, documents))
    AliasApi(rest, catalog)
    DocumentApi(rest, catalog, documents)
    ReadApi(rest, catalog, documents)
    SearchApi(rest, runner)
    PointApi(rest, runner)
    ByQueryApi(rest, catalog, documents, runner)
    TaskApi(rest, searches.tasks)
    InspectionApi(rest, catalog, documents, runner)
    FieldCapsApi(rest, catalog, runner)
