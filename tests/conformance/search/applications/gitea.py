"""Gitea v1.27.3: modules/indexer/{issues,code}/elasticsearch/elasticsearch.go."""

from tests.conformance.search.applications.model import Application, Search, typed

_ISSUE_FIELDS = {
    **typed("text", "title content comments", index=True),
    **typed("boolean", "is_public is_pull is_closed is_archived no_label no_project no_assignee", index=True),
    **typed("integer", "id repo_id label_ids milestone_id project_ids poster_id assignee_ids mention_ids", index=True),
    **typed("integer", "reviewed_ids review_requested_ids subscriber_ids comment_count", index=True),
    **typed("integer", "updated_unix created_unix deadline_unix", index=True),
}
_TEXT = {"type": "text", "term_vector": "with_positions_offsets", "index": True}
_PATHS = {"path": "reversed_filename_path_analyzer", "path_reversed": "filename_path_analyzer"}
_CODE_FIELDS = {
    **typed("long", "repo_id updated_at", index=True),
    **typed("keyword", "commit_id language", index=True),
    "filename": _TEXT | {"fields": {name: {"type": "text", "analyzer": each} for name, each in _PATHS.items()}},
    "content": _TEXT | {"analyzer": "content_analyzer"},
}
_CODE_ANALYSIS = {
    "analyzer": {
        "content_analyzer": {"tokenizer": "content_tokenizer", "filter": ["lowercase"]},
        "filename_path_analyzer": {"tokenizer": "path_tokenizer"},
        "reversed_filename_path_analyzer": {"tokenizer": "reversed_path_tokenizer"},
    },
    "tokenizer": {
        "content_tokenizer": {"type": "simple_pattern_split", "pattern": "[^a-zA-Z0-9]"},
        "path_tokenizer": {"type": "path_hierarchy", "delimiter": "/"},
        "reversed_path_tokenizer": {"type": "path_hierarchy", "delimiter": "/", "reverse": True},
    },
}
_ISSUES = [
    ("Crash on empty config file", "The server panics when app.ini is empty.", ["Same crash on Windows"]),
    ("Add dark theme", "A dark theme for the config page", []),
    ("Config files are not reloaded", "SIGHUP has no effect", ["Duplicate of #1?", "No, there is no crash"]),
    ("Webhook retries", "Failed webhooks should be retried with backoff", ["See the config file reference"]),
    ("Fix crash in webhook queue", "Closes #4", ["LGTM"]),
    ("Translate the install page", "Übersetzung für die Installation", []),
    ("Empty repository page is slow", "It runs git log for each file", ["config option?"]),
    ("Update dependencies", "", ["The build crashes on arm64"]),
]
_FILES = [
    ("cmd/server/main.go", "Go", 'func main() {\n\tconfig := load_config("app.ini")\n\tserver.Run(config)\n}'),
    ("config/config.go", "Go", "package config\n\nfunc Load(path string) (*Config, error) { return parse(path) }"),
    ("docs/configuration.md", "Markdown", "# Settings\nThe server reads app.ini when it starts."),
    ("web/app.js", "JavaScript", "const config = await fetch('/config.json'); console.log(config.server.port)"),
    ("tools/load.py", "Python", "def load_config(path):\n    return json.load(open(path))"),
    ("README.md", "Markdown", "Run the server, and then open the page. Pull requests are welcome."),
]


def _issues(*must, sort="created_unix", order="asc", **page):
    body = {"query": {"bool": {"must": must}}, "sort": [{sort: {"order": order}}, {"id": {"order": "desc"}}]}
    return Search("/gitea_issues.v3/_search?track_total_hits=true", body | {"size": 20} | page)


def _keyword(text, **options):
    return {"multi_match": {"query": text, "fields": ["title", "content", "comments"], **options}}


def _code(text, *must, is_exact=True):
    words = {"multi_match": {"query": text, "fields": ["content"], "type": "best_fields", "operator": "and"}}
    name = {"multi_match": {"query": text, "fields": ["filename^10"], "type": "phrase_prefix"}}
    should = [{"match_phrase": {"content": text}} if is_exact else words, name]
    body = {
        "query": {"bool": {"must": [{"bool": {"should": should}}, {"terms": {"repo_id": [1, 2]}}, *must]}},
        "sort": [{"_score": {"order": "desc"}}, {"updated_at": {"order": "asc"}}],
        "size": 20,
        "highlight": {"fields": {"content": {}, "filename": {}}, "number_of_fragments": 0, "type": "fvh"},
    }
    aggs = {"aggs": {"language": {"terms": {"field": "language", "size": 10, "order": {"_count": "desc"}}}}}
    return Search("/gitea_codes.v3/_search?track_total_hits=true", body if must else body | aggs)


APPLICATION = Application(
    {
        "/gitea_issues.v3": {"mappings": {"properties": _ISSUE_FIELDS}},
        "/gitea_codes.v3": {"settings": {"analysis": _CODE_ANALYSIS}, "mappings": {"properties": _CODE_FIELDS}},
    },
    {
        "gitea_issues.v3": {
            str(n): {"id": n, "repo_id": n % 3, "title": title, "content": content, "comments": comments}
            | {"is_public": n > 4, "is_pull": n % 4 == 1, "is_closed": n % 3 == 2, "label_ids": [n % 2, 2 + n % 3]}
            | {
                "created_unix": 1_700_000_000 + n // 2,
                "updated_unix": 1_710_000_000 - n,
                "comment_count": len(comments),
            }
            for n, (title, content, comments) in enumerate(_ISSUES, 1)
        },
        "gitea_codes.v3": {
            f"{1 + n % 2}_{name}": {"repo_id": 1 + n % 2, "filename": name, "content": content, "language": language}
            | {"commit_id": "0" * 40, "updated_at": 1_700_000_000 + n}
            for n, (name, language, content) in enumerate(_FILES)
        },
    },
    {
        "issues_exact": _issues(_keyword("config fi", type="phrase_prefix")),
        "issues_words": _issues(_keyword("crash empty", type="best_fields", operator="and")),
        "issues_visible": _issues(
            _keyword("crash", type="phrase_prefix"),
            {"bool": {"should": [{"terms": {"repo_id": [0]}}, {"term": {"is_public": True}}]}},
            sort="comment_count",
            order="desc",
        ),
        "issues_filtered": _issues(
            {"term": {"is_closed": False}},
            {"bool": {"must": [{"term": {"label_ids": 1}}]}},
            {"bool": {"must_not": [{"term": {"label_ids": 2}}]}},
            {"range": {"updated_unix": {"gte": 1_709_999_990, "lte": 1_710_000_000}}},
        ),
        "issues_second_page": _issues({"term": {"is_pull": False}}, order="desc", size=3, **{"from": 3}),
        "code_exact": _code("load_config"),
        "code_file_name": _code("config"),
        "code_words": _code("server app.ini", is_exact=False),
        "code_language": _code("server", {"match": {"language": "Markdown"}}),
    },
)
