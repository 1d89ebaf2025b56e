"""Tracks which saved rows the tables of one database have, and saves and refills those that differ."""

import asyncio
import secrets
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

import asyncpg

from services.postgres.savepoints.connections import Connection
from services.postgres.savepoints.relations import (
    FILE_NUMBER_BYTES,
    LIST_RELATIONS,
    VERSION_BYTES,
    Kind,
    Relation,
    select_digests,
    select_sequences,
)
from services.postgres.savepoints.versions import RowVersions
from services.postgres.savepoints.wal import UNLOGGED, RelationFile

PAGE_BYTES = 8192
SMALL_ROWS_MAX = 100
"""The size up to which a table is always refilled, which keeps the order of its rows."""
REPAIRED_BLOCKS_MAX = 1000
"""The number of blocks whose rows Python compares in about 50 ms."""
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

    schema: dict[int, bytes | None]
    """The digest of each catalog."""
    contents: dict[int, SavedRows | SequenceValue]


class Database:
    """One database. The WAL names the blocks that may have changed, and the rows' versions show which ones have.

    A large table is repaired: only its changed rows are deleted and inserted. Any other table is refilled completely.
    """

    def __init__(self, oid: int, name: str) -> None:
        self.oid = oid
        self.name = name
        self.schema: dict[int, bytes | None] = {}
        self.contents: dict[int, SavedRows | SequenceValue] = {}
        """The relations that are known to have saved contents, provided that they are not suspects."""
        self._relations: dict[int, Relation] = {}
        self._suspects: dict[int, set[int] | None] = {}
        """The blocks of each relation that may have changed since its last inspection, or None for all."""
        self._is_catalog_suspect = True
        self._digests: dict[int, bytes | None] = {}
        self._versions: dict[int, RowVersions] = {}
        """The tables that can be repaired."""
        self._table_bytes: dict[int, int] = {}

    @property
    def has_suspects(self) -> bool:
        return self._is_catalog_suspect or bool(self._suspects)

    def suspect(self, files: Mapping[RelationFile, set[int]] | None) -> None:
        """Notes that transactions have written to these blocks, or with None to any block."""
        for relation in self._relations.values():
            database = 0 if relation.is_shared else self.oid
            file = RelationFile(database, relation.file_number) if relation.is_logged else UNLOGGED
            if files is None or file in files:
                earlier = self._suspects.get(relation.oid, set())
                self._suspects[relation.oid] = None if files is None or earlier is None else earlier | files[file]
                self._is_catalog_suspect |= relation.kind is Kind.CATALOG

    async def inspect(self, connection: Connection) -> None:
        """Updates `schema` and `contents` for the suspects."""
        if self._is_catalog_suspect:
            await self._list_relations(connection)
        suspects = [self._relations[oid] for oid in self._suspects if oid in self._relations]
        suspects = [relation for relation in suspects if not await self._inspect_blocks(connection, relation.oid)]
        digests = await self._read_digests(connection, suspects)
        for relation in suspects:
            oid = relation.oid
            if relation.kind is Kind.CATALOG:
                if self.schema.get(oid) != digests[oid] and not relation.is_shared:
                    self.contents.clear()  # A new column or a renamed label changes rows without writing them.
                    self._versions.clear()
                self.schema[oid] = digests[oid]
            elif relation.kind is Kind.SEQUENCE or self._digests.get(oid) != digests[oid]:
                self.contents.pop(oid, None)
                self._versions.pop(oid, None)
        self._digests |= digests
        self._suspects.clear()
        self._is_catalog_suspect = False

    async def save(self, connection: Connection, path_prefix: str) -> Image:
        """Saves the relations without known contents. The connection's snapshot must be that of `inspect`."""
        unknown = [relation for relation in self._relations.values() if relation.oid not in self.contents]
        tables = [relation for relation in unknown if relation.kind is Kind.TABLE]
        sequences = [relation for relation in unknown if relation.kind is Kind.SEQUENCE]
        self._digests |= await self._read_digests(connection, tables)
        contents = dict(self.contents)
        statements = []
        for table in tables:
            if self._digests[table.oid] is None:
                contents[table.oid] = SavedRows("", 0)
                self._versions.pop(table.oid, None)
            else:
                path = path_prefix + secrets.token_hex(8)
                contents[table.oid] = SavedRows(path, self._table_bytes[table.oid])
                statements.append(table.save(path))
                self._track_versions(table, path)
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
        repaired = []
        truncated = {}
        for relation in relations:
            content = image.contents[relation.oid]
            self.contents.pop(relation.oid, None)
            versions = self._versions.get(relation.oid)
            if isinstance(content, SavedRows) and versions is not None and versions.path == content.path:
                repaired.append(relation)
            elif isinstance(content, SavedRows):
                # DELETE is ten times as fast, but free space reorders rows that need several pages. The dead rows
                # lead to a TRUNCATE once they fill a page.
                is_small = max(content.table_bytes, self._table_bytes[relation.oid]) <= PAGE_BYTES
                truncates = not (is_small or relation.is_system or relation.oid in read_tables)
                statements.append(relation.refill(content.path, truncates=truncates))
                if truncates:
                    truncated[relation.oid] = content.path
            else:
                if relation.is_cached:  # The new file makes sessions discard their values.
                    statements.append(f"ALTER SEQUENCE {relation.name} RESTART")
                setvals.append(f"(setval({relation.oid}, {content.last_value}, {content.is_called}))")
        try:
            await connection.execute(";".join(statements))
            inserted = {table.oid: await self._repair(connection, table) for table in repaired}
        except (asyncpg.LockNotAvailableError, asyncpg.DeadlockDetectedError, asyncpg.DivisionByZeroError):
            await connection.execute("ROLLBACK")
            return False
        await connection.execute("RESET search_path")
        digests = await self._read_digests(connection, [each for each in relations if each.oid not in inserted])
        # These come last, because no rollback undoes them.
        await connection.execute(f"VALUES {', '.join(setvals)}; COMMIT" if setvals else "COMMIT")
        self._digests |= digests
        for oid in digests:
            self._versions.pop(oid, None)
        for oid, path in truncated.items():
            self._track_versions(self._relations[oid], path)
        for oid, lines in inserted.items():
            self._versions[oid].record_repair(lines)
        for relation in relations:
            if relation.kind is Kind.TABLE or self._is_watched_after_setval(relation.oid):
                self.contents[relation.oid] = image.contents[relation.oid]
        return True

    def _track_versions(self, table: Relation, path: str) -> None:
        """Allows repairs of a large table whose digest lists the rows of a file, in their order."""
        self._versions.pop(table.oid, None)
        versions = (self._digests[table.oid] or b"")[FILE_NUMBER_BYTES:]
        if table.is_logged and table.columns and len(versions) > SMALL_ROWS_MAX * VERSION_BYTES:
            self._versions[table.oid] = RowVersions(path, versions)

    async def _inspect_blocks(self, connection: Connection, oid: int) -> bool:
        """Inspects the suspect blocks of a table. Returns False if the whole relation must be inspected instead."""
        blocks = self._suspects[oid]
        versions = self._versions.get(oid)
        if blocks is None or versions is None:
            return False
        if len(blocks) > min(REPAIRED_BLOCKS_MAX, self._table_bytes[oid] / PAGE_BYTES / 2):
            return False
        versions.observe(blocks, await connection.fetchval(self._relations[oid].select_versions(), blocks))
        if any(versions.differences()):
            self.contents.pop(oid, None)
        return True

    async def _repair(self, connection: Connection, table: Relation) -> dict[bytes, int]:
        """Deletes the added rows and inserts the missing ones. Returns the line number of each new version."""
        versions = self._versions[table.oid]
        added, missing = versions.differences()
        hide, show = table.hide_reactions()
        await connection.execute(";".join([*hide, table.delete(added)]))
        rows = []
        if missing:
            insert = await asyncio.to_thread(table.insert, versions.read_lines(missing))
            rows = await connection.fetch(insert)
        for statement in show:
            await connection.execute(statement)
        return {version: line for (version,), line in zip(rows, missing, strict=True)}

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
                self._suspects[relation.oid] = None

    async def _read_digests(self, connection: Connection, relations: Iterable[Relation]) -> dict[int, bytes | None]:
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
