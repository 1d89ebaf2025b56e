"""The tokens of PostgreSQL's SQL, and the functions that may write, as in `SELECT add_job($1)`.

The protocol does not show whether a statement has written, and asking the server would add statements to the client's
session. So any function may write, unless it is known not to.
"""

import re
from collections.abc import Collection, Sequence

from cluster.sql.statements import Syntax

_ESCAPED = r"'(?>[^'\\]++|\\.?|'')*+'?"
_TOKEN = re.compile(
    rf"""(?>\s++|--[^\n\r]*+)*+(?:
        (?P<literal> [eE]{_ESCAPED}(?>(?>\s++|--[^\n\r]*+)*+{_ESCAPED})*+ | '[^']*+'? | [0-9]++
            | (?P<tag>\$(?:[A-Za-z_\x80-\xff][\w\x80-\xff]*+)?\$) .*? (?:(?P=tag)|\Z) )
        | (?P<word> [A-Za-z_\x80-\xff][\w$\x80-\xff]*+ )
        | (?P<other> "(?>[^"]++|"")*+"? | /\* | . ))""".encode(),
    re.VERBOSE | re.DOTALL,
)
_PLAIN_ROWS = re.compile(rb"(?>\s*+\((?>[\w\s,.:+]++|-(?!-)|\$[0-9]|'[^'\\]*+')*+\)\s*+,)*+")
_BEFORE_CALL = frozenset({"SELECT", "FROM", "JOIN", "LATERAL", ",", "("})
"""The words after which a name and a parenthesis are a call, and not a type or an alias with columns."""
_KEYWORDS = """ALL ANY ARRAY CASE CAST CUBE DISTINCT EXISTS FROM GROUPING INTERVAL LATERAL NOT ONLY ROLLUP ROW SELECT
    SOME VALUES"""
_AGGREGATES = """AVG BIT_AND BIT_OR BOOL_AND BOOL_OR CORR COUNT CUME_DIST DENSE_RANK EVERY FIRST_VALUE LAG LAST_VALUE
    LEAD MAX MIN MODE NTH_VALUE NTILE PERCENT_RANK PERCENTILE_CONT PERCENTILE_DISC RANK ROW_NUMBER STDDEV STDDEV_POP
    STDDEV_SAMP SUM VAR_POP VAR_SAMP VARIANCE"""
_NUMBERS = """ABS ACOS ASIN ATAN ATAN2 CEIL CEILING COS DEGREES DIV EXP FLOOR LN LOG MOD PI POW POWER RADIANS RANDOM
    ROUND SIGN SIN SQRT TAN TRUNC WIDTH_BUCKET"""
_TEXT = """ASCII BTRIM CHAR_LENGTH CHR CONCAT CONCAT_WS CONVERT_FROM CONVERT_TO DECODE ENCODE FORMAT INITCAP LEFT LENGTH
    LOWER LPAD LTRIM MD5 OCTET_LENGTH OVERLAY PHRASETO_TSQUERY PLAINTO_TSQUERY POSITION QUOTE_IDENT QUOTE_LITERAL REPEAT
    REPLACE REVERSE RIGHT RPAD RTRIM SETWEIGHT SHA256 SPLIT_PART STARTS_WITH STRPOS SUBSTR SUBSTRING TRANSLATE TRIM
    UPPER WEBSEARCH_TO_TSQUERY"""
_TIMES = """AGE CLOCK_TIMESTAMP CURRENT_TIMESTAMP DATE DATERANGE EXTRACT MAKE_DATE MAKE_INTERVAL MAKE_TIMESTAMP NOW
    STATEMENT_TIMESTAMP TIMEZONE TRANSACTION_TIMESTAMP TSRANGE TSTZRANGE"""
_SESSION = """COL_DESCRIPTION CURRENT_DATABASE CURRENT_SCHEMA CURRENT_SCHEMAS CURRENT_SETTING CURRVAL FORMAT_TYPE
    HAS_SCHEMA_PRIVILEGE HAS_TABLE_PRIVILEGE LASTVAL NEXTVAL OBJ_DESCRIPTION SET_CONFIG TXID_CURRENT VERSION"""
_OTHERS = """CARDINALITY COALESCE GEN_RANDOM_UUID GENERATE_SERIES GENERATE_SUBSCRIPTS GREATEST HASHTEXT HASHTEXTEXTENDED
    LEAST NULLIF ROW_TO_JSON UNNEST"""
_EXTENSIONS = "CRYPT DIGEST GEN_SALT SIMILARITY UNACCENT UUID_GENERATE_V4 WORD_SIMILARITY"
_READ_ONLY = frozenset(
    f"{_KEYWORDS} {_AGGREGATES} {_NUMBERS} {_TEXT} {_TIMES} {_SESSION} {_OTHERS} {_EXTENSIONS}".split()
)
"""The common functions that change no rows."""
_READ_ONLY_PREFIXES = ("ARRAY_", "DATE_", "JSON_", "JSONB_", "PG_", "REGEXP_", "ST_", "STRING_", "TO_", "TS_")


def _calls_writing_function(words: Sequence[str], aliases: Collection[str]) -> bool:
    for index in range(1, len(words) - 1):
        if words[index + 1] != "(":
            continue
        name = words[index].strip('"')
        has_schema = index >= 3 and words[index - 1] == "."
        previous = words[index - 3] if has_schema else words[index - 1]
        is_call = previous in _BEFORE_CALL and name.isidentifier() and name.lower() not in aliases
        if is_call and _may_write(name.upper()):
            return True
    return False


def _may_write(name: str) -> bool:
    if name == "PG_NOTIFY":
        return True
    return name not in _READ_ONLY and not name.startswith(_READ_ONLY_PREFIXES)


SYNTAX = Syntax(_TOKEN.match, _PLAIN_ROWS.match, _calls_writing_function)
