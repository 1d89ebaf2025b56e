"""Tracks which saved rows the tables of one database have, and saves and refills those that differ."""

import secrets
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from decimal import Decimal

import asyncpg

from services.postgres.savepoints.connections import Connection
from services.postgres.savepoints.relations import (
    LIST_RELATIONS,
    Kind,
    Relation,
    select_digests,
    select_sequences,
)
from services.postgres.savepoints.wal import UNLOGGED, RelationFile

PAGE_BYTES = 8192
RELATIONS_PER_QUERY_MAX = 100
"""The planner's time for a UNION grows faster than the number of its branches."""


@dataclass(frozen=True, slots=True)
class SavedRows:
    """The contents of a table."""

    path: str
    """The file, or an empty string for no rows."""
    table_bytes: int
    """The size of the table from which they were saved."""


@dataclass(frozen=True, slots=True)
class SequenceValue:
    """The contents of a sequence."""

    last_value: int
    is_called: bool


@dataclass(frozen=True, slots=True)
class Image:
    """A database at a savepoint. The keys are the OIDs of relations."""

    schema: dict[int, Decimal | None]
    """The digest of each catalog."""
    contents: dict[int, SavedRows | SequenceValue]


class Database:
    """One database. The WAL names the relations that may have changed, and their digests show which ones have."""

    def __init__(self, oid: int, name: str) -> None:
        self.oid = oid
        self.name = name
        self.schema: dict[int, Decimal | None] = {}
        self.contents: dict[int, SavedRows | SequenceValue] = {}
        """The relations that are known to have saved contents, provided that they are not suspects."""
        self._relations: dict[int, Relation] = {}
        self._suspects: set[int] = set()
        """The relations that may have changed since their last inspection."""
        self._is_catalog_suspect = True
        self._digests: dict[int, Decimal | None] = {}
        self._table_bytes: dict[int, int] = {}

    @property
    def has_suspects(self) -> bool:
        return self._is_catalog_suspect or bool(self._suspects)

    def suspect(self, files: Collection[RelationFile] | None) -> None:
        """Notes that transactions have written to these files, or with None to any file."""
        for relation in self._relations.values():
            database = 0 if relation.is_shared else self.oid
            file = (database, relation.file_number) if relation.is_logged else UNLOGGED
            if files is None or file in files:
                self._suspects.add(relation.oid)
                self._is_catalog_suspect |= relation.kind is Kind.CATALOG

    async def inspect(self, connection: Connection) -> None:
        """Updates `schema` and `contents` for the suspects."""
        if self._is_catalog_suspect:
            await self._list_relations(connection)
        suspects = [self._relations[oid] for oid in self._suspects if oid in self._relations]
        digests = await self._read_digests(connection, suspects)
        for relation in suspects:
            oid = relation.oid
            if relation.kind is Kind.CATALOG:
                if self.schema.get(oid) != digests[oid] and not relation.is_shared:
                    self.contents.clear()  # A new column or a renamed label changes rows without writing them.
                self.schema[oid] = digests[oid]
            elif relation.kind is Kind.SEQUENCE or self._digests.get(oid) != digests[oid]:
                self.contents.pop(oid, None)
        self._digests |= digests
        self._suspects.clear()
        self._is_catalog_suspect = False

    async def save(self, connection: Connection, path_prefix: str) -> Image:
        """Saves the relations without known contents. The connection's snapshot must be that of `inspect`."""
        unknown = [relation for relation in self._relations.values() if relation.oid not in self.contents]
        tables = [relation for relation in unknown if relation.kind is Kind.TABLE]
        sequences = [relation for relation in unknown if relation.kind is Kind.SEQUENCE]
        contents = dict(self.contents)
        statements = []
        for table in tables:
            if self._digests[table.oid] is None:
                contents[table.oid] = SavedRows("", 0)
            else:
                path = path_prefix + secrets.token_hex(8)
                contents[table.oid] = SavedRows(path, self._table_bytes[table.oid])
                statements.append(table.save(path))
        if statements:
            await connection.execute(";".join(statements))
        unwatched = set()
        for batch in _batches(sequences):
            for oid, last_value, is_called, logged_ahead in await connection.fetch(select_sequences(batch)):
                contents[oid] = SequenceValue(last_value, is_called)
                if logged_ahead or not self._is_watched_after_setval(oid):
                    unwatched.add(oid)  # The next nextval may leave no trace, so the next refill resets it anyway.
        self.contents = {oid: content for oid, content in contents.items() if oid not in unwatched}
        return Image(dict(self.schema), contents)

    def differences(self, image: Image) -> list[Relation]:
        """Returns the relations whose contents may not be those of an image with the same schema."""
        return [self._relations[oid] for oid, content in image.contents.items() if self.contents.get(oid) != content]

    async def refill(self, connection: Connection, image: Image, guard: str, read_tables: Collection[int]) -> bool:
        """Gives the relations the contents of an image with the same schema, in one transaction.

        The statement `guard` runs once no other session can write to the tables. Other sessions hold locks on
        `read_tables`. Returns False if a lock is not available, or if the guard divides by zero.
        """
        relations = self.differences(image)
        statements = ["BEGIN"]
        if names := [f"ONLY {relation.locked_table}" for relation in relations if relation.locked_table]:
            statements.append(f"LOCK {', '.join(names)} IN EXCLUSIVE MODE")
        statements.append(guard)
        # The functions of indexes, checks and generated columns often name others without a schema.
        statements.append("SET LOCAL search_path = pg_catalog, public")
        setvals = []
        for relation in relations:
            content = image.contents[relation.oid]
            self.contents.pop(relation.oid, None)
            if isinstance(content, SavedRows):
                # DELETE is ten times as fast, but free space reorders rows that need several pages. The dead rows
                # lead to a TRUNCATE once they fill a page.
                is_small = max(content.table_bytes, self._table_bytes[relation.oid]) <= PAGE_BYTES
                truncates = not (is_small or relation.is_system or relation.oid in read_tables)
                statements.append(relation.refill(content.path, truncates=truncates))
            else:
                if relation.is_cached:  # The new file makes sessions discard their values.
                    statements.append(f"ALTER SEQUENCE {relation.name} RESTART")
                setvals.append(f"(setval({relation.oid}, {content.last_value}, {content.is_called}))")
        statements.append("RESET search_path")
        if setvals:  # These come last, because no rollback undoes them.
            statements.append(f"VALUES {', '.join(setvals)}")
        try:
            await connection.execute(";".join(statements))
        except (asyncpg.LockNotAvailableError, asyncpg.DeadlockDetectedError, asyncpg.DivisionByZeroError):
            await connection.execute("ROLLBACK")
            return False
        digests = await self._read_digests(connection, relations)
        await connection.execute("COMMIT")
        self._digests |= digests
        for relation in relations:
            if relation.kind is Kind.TABLE or self._is_watched_after_setval(relation.oid):
                self.contents[relation.oid] = image.contents[relation.oid]
        return True

    def _is_watched_after_setval(self, oid: int) -> bool:
        """Returns whether the first nextval after a setval writes WAL."""
        sequence = self._relations[oid]
        return sequence.is_logged and not sequence.is_cached

    async def _list_relations(self, connection: Connection) -> None:
        earlier = self._relations
        self._relations = {}
        for row in await connection.fetch(LIST_RELATIONS):
            relation = Relation(**{**row, "kind": Kind(row["kind"])})
            self._relations[relation.oid] = relation
            if relation.oid not in earlier or earlier[relation.oid].file_number != relation.file_number:
                self._suspects.add(relation.oid)

    async def _read_digests(self, connection: Connection, relations: Iterable[Relation]) -> dict[int, Decimal | None]:
        """Returns the digests of the tables and catalogs, and records their sizes and files."""
        digests = {}
        for batch in _batches([relation for relation in relations if relation.kind is not Kind.SEQUENCE]):
            for oid, digest, table_bytes, file_number in await connection.fetch(select_digests(batch)):
                digests[oid] = digest
                self._table_bytes[oid] = table_bytes
                self._relations[oid].file_number = file_number
        return digests


def _batches(relations: list[Relation]) -> list[list[Relation]]:
    relations = sorted(relations, key=lambda relation: relation.oid)  # An equal query is already prepared.
    starts = range(0, len(relations), RELATIONS_PER_QUERY_MAX)
    return [relations[start : start + RELATIONS_PER_QUERY_MAX] for start in starts]
