"""The updates that only views have."""

from typing import Literal, TypeAlias

from msgspec.structs import replace

from services.tables.errors import ILLEGAL_ARGUMENT, require
from services.tables.metadata.documents import Int
from services.tables.metadata.updates import SharedUpdate, Update, add_or_reuse, resolve_id
from services.tables.metadata.view import ViewBuilder, ViewVersion


class UpgradeViewFormatVersion(Update, tag="upgrade-format-version"):
    """Confirms the only format version of views."""

    format_version: Literal[1]

    def apply(self, view: ViewBuilder) -> None:
        view.metadata.format_version = self.format_version


class AddViewVersion(Update, tag="add-view-version"):
    """Adds a version, unless an equal one exists."""

    view_version: ViewVersion

    def apply(self, view: ViewBuilder) -> None:
        versions = view.metadata.versions
        count = len(view.metadata.versions)
        schema_id = resolve_id(view, view.metadata.schemas, "schema_id", self.view_version.schema_id)
        version = replace(self.view_version, schema_id=schema_id)
        seen = set()
        for dialect in version.dialects:
            message = f"Invalid view version: Cannot add multiple queries for dialect {dialect}"
            require(dialect not in seen, message, ILLEGAL_ARGUMENT)
            seen.add(dialect)
        number = add_or_reuse(versions, version, "version_id", version.has_same_definition, first_id=1)
        view.last_added["version_id"] = number
        if len(versions) > count:
            view.added_versions.add(number)


class SetCurrentViewVersion(Update, tag="set-current-view-version"):
    """Selects the current version."""

    view_version_id: Int

    def apply(self, view: ViewBuilder) -> None:
        view.metadata.current_version_id = resolve_id(view, view.metadata.versions, "version_id", self.view_version_id)


ViewUpdate: TypeAlias = SharedUpdate | UpgradeViewFormatVersion | AddViewVersion | SetCurrentViewVersion
