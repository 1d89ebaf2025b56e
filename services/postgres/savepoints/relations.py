"""The relations of a database, and the SQL that digests, saves and refills each of them. No I/O."""

# ruff: noqa: S608
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum

_FIRST_USER_OID = 16384
VERSION = "tidsend(ctid) || xidsend(xmin)"
"""The identity of a row's version within a file: its block, its offset and its transaction, in big-endian bytes."""
VERSION_BYTES = 10
FILE_NUMBER_BYTES = 4

LIST_RELATIONS = """
    SELECT c.oid, c.oid::regclass::text AS name,
        CASE WHEN relkind = 'S' THEN 'sequence'
            WHEN c.oid >= 16384 OR relname IN ('pg_largeobject', 'pg_largeobject_metadata', 'pg_shdepend') THEN 'table'
            ELSE 'catalog' END AS kind,
        pg_relation_filenode(c.oid) AS file_number, relisshared AS is_shared,
        relpersistence = 'p' AND relam IN (0, 2) AS is_logged, coalesce(seqcache > 1, false) AS is_cached,
        CASE WHEN relkind = 'S' THEN (
            SELECT refobjid::regclass::text FROM pg_depend
            WHERE classid = 1259 AND objid = c.oid AND refclassid = 1259 AND refobjsubid > 0 LIMIT 1
        ) WHEN relkind = 'r' THEN c.oid::regclass::text END AS locked_table,
        relkind = 'm' AS is_view,
        relhasrules OR c.oid IN (SELECT tgrelid FROM pg_trigger WHERE tgenabled IN ('A', 'R')) AS reacts_to_replicas,
        CASE WHEN relhastriggers OR relhasrules
            THEN format('(%L, %L, %L)', relkind, relhastriggers, relhasrules) END AS flags,
        CASE WHEN relname = 'pg_depend' THEN 'objid' WHEN relnamespace = 11
            THEN (SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum = 1) END AS object_column,
        CASE WHEN c.oid >= 16384 THEN (
            SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute
            WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
        ) END AS columns
    FROM pg_class c LEFT JOIN pg_sequence ON seqrelid = c.oid
    WHERE relkind IN ('r', 'm', 'S') AND relpersistence <> 't' AND relispopulated
        AND (c.oid >= 16384 OR relnamespace = 11 AND relname NOT IN ('pg_statistic', 'pg_statistic_ext_data'))
"""
"""Returns the fields of each Relation. The OID 11 is pg_catalog, 2 the access method heap, and 1259 pg_class."""
_IGNORED_OBJECTS = """
    WITH RECURSIVE temporary (id) AS (
        SELECT oid FROM pg_namespace WHERE nspname LIKE 'pg\\_%temp\\_%'
        UNION SELECT objid FROM pg_depend JOIN temporary ON refobjid = id WHERE objsubid = 0
    ), ignored (id) AS MATERIALIZED (TABLE temporary UNION ALL SELECT oid FROM pg_class WHERE relnamespace = 99)
"""
"""The objects that are not part of the schema: those of sessions, and the TOAST tables, which a rewrite replaces."""
_DEFINITIONS = {
    "pg_class": """ROW(oid, relname, relnamespace, reloftype, relowner, relam, reltablespace, relpersistence, relacl,
        relrowsecurity, relforcerowsecurity, relispopulated, relreplident, reloptions, relpartbound)""",
    "pg_sequence": "t",
    "pg_trigger": "t",
}
"""The compared columns of the catalogs whose rows are rewritten without a lasting change of the schema: by TRUNCATE,
by RESTART IDENTITY, and by the DISABLE TRIGGER and ENABLE TRIGGER around Rails' fixtures."""
_OWNS_LARGE_OBJECT = """classid = 'pg_largeobject'::regclass
    AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())"""


class Kind(StrEnum):
    """The treatment of a relation."""

    TABLE = "table"
    """A relation whose rows are saved: a table, a partition, a materialized view, or a catalog of large objects."""
    SEQUENCE = "sequence"
    CATALOG = "catalog"
    """A part of the schema, which is only compared."""


@dataclass(slots=True)
class Relation:
    """A row of LIST_RELATIONS."""

    oid: int
    name: str
    """The quoted and qualified name."""
    kind: Kind
    file_number: int
    is_shared: bool
    is_logged: bool
    """Whether the WAL has heap or sequence records for it."""
    is_cached: bool
    """Whether sessions keep unused values of this sequence."""
    locked_table: str | None
    """The table that no client may write to during a refill: this one, or the one that owns this sequence."""
    is_view: bool
    reacts_to_replicas: bool
    """Whether a trigger or a rule may fire in spite of `session_replication_role = replica`."""
    flags: str | None
    """The values of relkind, relhastriggers and relhasrules, if it has triggers or rules."""
    object_column: str | None
    """The column of a catalog that has the OID of the described object."""
    columns: str | None
    """The saved columns, unless this is a system table."""

    @property
    def is_system(self) -> bool:
        return self.oid < _FIRST_USER_OID

    @property
    def rows(self) -> str:
        """The FROM clause that selects the rows of a table."""
        if self.name == "pg_shdepend":
            return f"ONLY {self.name} WHERE {_OWNS_LARGE_OBJECT}"
        return f"ONLY {self.name}"

    def save(self, path: str) -> str:
        """Returns the statement that writes the rows to a file, in their order and without generated columns."""
        source = f"(SELECT * FROM {self.rows})" if self.is_system or self.is_view else self.name
        return f"COPY {source} TO '{path}' (ENCODING SQL_ASCII)"

    def refill(self, path: str, *, truncates: bool) -> str:
        """Returns the statements that replace the rows with those of a file, or with none if `path` is empty."""
        statements = [f"TRUNCATE ONLY {self.name}" if truncates else f"DELETE FROM {self.rows}"]
        if path:
            # Without FREEZE, an older snapshot would see a truncated table as empty.
            statements.append(f"COPY {self.name} FROM '{path}' (ENCODING SQL_ASCII, FREEZE {truncates})")
        hide, show = self.hide_reactions(truncates=truncates)
        return ";".join([*hide, *statements, *show])

    def hide_reactions(self, *, truncates: bool = False) -> tuple[list[str], list[str]]:
        """Returns the statements between which the relation is a table without triggers, rules and foreign keys.

        Only this transaction sees that. ALTER TABLE would fire event triggers, and could neither truncate a referenced
        table nor fill a materialized view.
        """
        if self.flags is None or not (truncates or self.reacts_to_replicas):
            return [], []
        update = f"UPDATE pg_class SET (relkind, relhastriggers, relhasrules) = {{}} WHERE oid = {self.oid}"
        return [update.format("('r', false, false)")], [update.format(self.flags)]

    def select_versions(self) -> str:
        """Returns a query for an array of the versions on the blocks $1."""
        return f"""SELECT ARRAY(SELECT version FROM unnest($1::bigint[]) b (number), LATERAL (
            SELECT {VERSION} FROM ONLY {self.name} t
            WHERE ctid > format('(%s,0)', b.number)::tid AND ctid < format('(%s,0)', b.number + 1)::tid OFFSET 0
        ) found (version))"""

    def delete(self, versions: Iterable[bytes]) -> str:
        """Returns the statement that deletes these versions."""
        ctids = ",".join(f'"({block_of(version)},{int.from_bytes(version[4:6])})"' for version in versions)
        return f"DELETE FROM ONLY {self.name} WHERE ctid = ANY ('{{{ctids}}}'::tid[])"

    def insert(self, lines: Iterable[bytes]) -> str:
        """Returns the statement that inserts saved rows. Unlike COPY, it returns their versions, in the same order."""
        rows = ", ".join(f"({_literals(line)})" for line in lines)
        return f"INSERT INTO {self.name} ({self.columns}) OVERRIDING SYSTEM VALUE VALUES {rows} RETURNING {VERSION}"


def block_of(version: bytes) -> int:
    """Returns the block number of a VERSION."""
    return int.from_bytes(version[:4])


def _literals(line: bytes) -> str:
    """Converts a line of COPY's text format to SQL. An escape string has the same escapes, except for vertical tabs."""
    text = line.replace(rb"\\", rb"\x5c").replace(rb"\v", rb"\x0b").replace(b"'", b"''")
    fields = text.decode("ascii", "backslashreplace").split("\t")
    return ", ".join("NULL" if field == r"\N" else f"E'{field}'" for field in fields)


def select_digests(relations: Iterable[Relation]) -> str:
    """Returns a query for the OID, digest, size in bytes and file number of tables and catalogs.

    The digest is null without rows. That of a table is its file number and the VERSION of each row.
    """
    selects = []
    for relation in relations:
        if relation.kind is Kind.TABLE:
            digest = f"oidsend(pg_relation_filenode({relation.oid})) || string_agg({VERSION}, '')"
            rows = relation.rows
        else:
            column = relation.object_column
            row_hash = f"hashoidextended({column}, xmin::text::bigint)"
            if definition := _DEFINITIONS.get(relation.name):
                definition_hash = f"hashtextextended({definition}::text, 0)"
                row_hash = f"CASE WHEN {column} >= {_FIRST_USER_OID} THEN {definition_hash} ELSE {row_hash} END"
            digest = f"numeric_send(sum({row_hash}))"
            rows = f"{relation.name} t WHERE {column} NOT IN (TABLE ignored)"
        file = f"pg_relation_size({relation.oid}), pg_relation_filenode({relation.oid})"
        selects.append(f"SELECT {relation.oid}, {digest}, {file} FROM {rows}")
    return _IGNORED_OBJECTS + " UNION ALL ".join(selects)


def select_sequences(sequences: Iterable[Relation]) -> str:
    """Returns a query for the OID and the value of sequences, and the number of values that need no further WAL."""
    return " UNION ALL ".join(
        f"SELECT {each.oid}, last_value, is_called, log_cnt FROM {each.name}" for each in sequences
    )
