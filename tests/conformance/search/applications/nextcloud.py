"""nextcloud/fulltextsearch_elasticsearch 34.0.1, commit a6c65c26: lib/Service/{Index,Search}MappingService.php.

The documents are plain text. The application sends files as Base64 to an `attachment` ingest pipeline, which neither
Orrery nor OpenSearch without its plugin has. The caller chooses the parts, and the fields that wildcards search.
No analyzer uses the application's character filters, so one of our own with the same regex features replaces them.
"""

from tests.conformance.search.applications.model import Application, Search, typed

_ANALYSIS = {
    "filter": {"shingle": {"type": "shingle"}},
    "char_filter": {
        "mark": {"type": "pattern_replace", "pattern": r"\b((?i:un|non))\s+(\w+)", "replacement": "$1 ~$2"},
    },
    "analyzer": {"analyzer": {"type": "custom", "tokenizer": "standard", "filter": ["lowercase", "stop", "kstem"]}},
}
_TEXT = {"type": "text", "analyzer": "analyzer", "term_vector": "with_positions_offsets"}
_FIELDS = {
    **typed("keyword", "source provider tags metatags subtags links hash"),
    **typed("keyword", "owner users groups circles", fields=typed("keyword", "keyword")),
    "lastModified": {"type": "integer"},
    "title": _TEXT | {"analyzer": "keyword", "copy_to": "combined"},
    "content": _TEXT | {"copy_to": "combined"},
    "combined": _TEXT,
}
_FILES = [
    (
        "Documents/budget.txt",
        "ada",
        [],
        "The annual budget covers salaries and travel. Budgets are approved in May.",
        "",
    ),
    ("Documents/minutes.md", "ada", ["bob"], "Minutes of the planning meeting: we discussed the travel policies.", ""),
    ("Photos/readme.txt", "bob", ["__all"], "Pictures from the company trip to Lisbon", "great meeting place"),
    ("Recipes/bread.md", "bob", [], "Mix the flour with water and salt, and bake for an hour", "needs a budget"),
    ("Reports/annual report.txt", "eve", ["ada"], "Annual report of the company. Invoices and meetings increased.", ""),
    ("Invoices/2024-03.txt", "ada", [], "Invoice for travel expenses, according to the policy", "paid"),
    ("notes.txt", "eve", [], "Private notes about the budget meeting", ""),
    ("Team/plan.md", "eve", [], "The plan for running the meetings of the team", "travel is missing"),
]


def _clauses(word, kind="match_phrase_prefix"):
    return [
        {kind: {"content": word}},
        {kind: {"title": word}},
        {"wildcard": {"title": f"*{word}*"}},
        {"query_string": {"fields": ["parts.comments"], "query": word}},
    ]


def _search(content, *filters):
    grants = {"owner": ["ada"], "users": ["ada", "__all"], "groups": ["staff"]}
    access = [{"term": {f"{key}.keyword": each}} for key, values in grants.items() for each in values]
    fixed = [{"must": {"term": {"provider": "files"}}}, {"should": access}, {"should": []}, {"must": []}, {"must": []}]
    query = {"bool": {"must": {"bool": content}, "filter": [{"bool": each} for each in (*fixed, *filters)]}}
    highlight = {"fields": {"content": {}, "parts.comments": {}}, "pre_tags": [""], "post_tags": [""]}
    body, peer_body = (
        {"query": query, "highlight": highlight | {key: 1_000_000}}
        for key in ("max_analyzed_offset", "max_analyzer_offset")
    )
    return Search("/nextcloud/_search?size=10&from=0&_source_excludes=content", body, peer_body)


APPLICATION = Application(
    {
        "/nextcloud": {
            "settings": {"index.mapping.total_fields.limit": 10_000, "analysis": _ANALYSIS},
            "mappings": {"dynamic": True, "properties": _FIELDS},
        }
    },
    {
        "nextcloud": {
            f"files:{n}": {"title": title, "owner": owner, "users": users, "content": content, "combined": ""}
            | {"groups": ["staff"] * title.startswith("Team"), "circles": [], "links": [], "metatags": ["files_local"]}
            | {"provider": "files", "lastModified": 1_700_000_000 + n, "parts": {"comments": comments}}
            for n, (title, owner, users, content, comments) in enumerate(_FILES)
        }
    },
    {
        "word": _search({"should": _clauses("budget")}),
        "prefix": _search({"should": _clauses("invo")}),
        "plural": _search({"should": _clauses("policies")}),
        "inflection": _search({"should": _clauses("meetings")}),
        "two_words": _search({"should": _clauses("travel") + _clauses("expenses")}),
        "quoted_word": _search({"should": _clauses("company", "match")}),
        "quoted_phrase": _search({"should": _clauses("report of the comp")}),
        "required_and_excluded": _search(
            {"must": [{"bool": {"should": _clauses("travel")}}], "must_not": _clauses("budget")}
        ),
        "since": _search(
            {"should": _clauses("travel")}, {"must": [{"range": {"lastModified": {"gte": 1_700_000_002}}}]}
        ),
        "extension": _search({"should": _clauses("travel")}, {"should": [{"regexp": {"title": r".*\.md"}}]}),
    },
)
