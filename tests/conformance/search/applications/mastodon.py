"""Mastodon 4. Its files are from several commits, and not from one release.

| file | commit |
|---|---|
| app/chewy/public_statuses_index.rb; `statuses` has the same fields and `searchable_by` | a90e77b1 |
| app/chewy/tags_index.rb | 607ef26a |
| app/chewy/accounts_index.rb, app/lib/search_query_transformer.rb | unknown |
| app/services/account_search_service.rb | 032730f6 |
| app/services/statuses_search_service.rb | 0cb6266d |
| app/services/tag_search_service.rb | 0486db9f |

The script that ranks accounts is our own. Like the application's, it requires Painless.
"""

from datetime import UTC, datetime, timedelta

from tests.conformance.search.applications.model import Application, Search, typed

_FOLD = ["lowercase", "asciifolding", "cjk_width"]
_ENGLISH = {
    "english_possessive_stemmer": {"type": "stemmer", "language": "possessive_english"},
    "english_stop": {"type": "stop", "stopwords": "_english_"},
    "english_stemmer": {"type": "stemmer", "language": "english"},
}
_NATURAL = {"tokenizer": "standard", "filter": [*_FOLD, "elision", *_ENGLISH]}
_HASHTAG = {"tokenizer": "keyword", "filter": ["word_delimiter_graph", *_FOLD]}
_PREFIXES = {"tokenizer": "edge_ngram", "filter": _FOLD}


def _definition(analysis, properties, **settings):
    return {
        "settings": {"index": {"refresh_interval": "30s", "number_of_replicas": 0, **settings}, "analysis": analysis},
        "mappings": {"date_detection": False, "properties": properties},
    }


def _with_prefixes(names, analyzer):
    prefixes = typed("text", "edge_ngram", analyzer="edge_ngram", search_analyzer=analyzer)
    return typed("text", names, analyzer=analyzer, fields=prefixes)


def _edge_ngram(shortest):
    return {"edge_ngram": {"type": "edge_ngram", "min_gram": shortest, "max_gram": 15}}


def _statuses_definition(integers):
    verbatim = {"tokenizer": "uax_url_email", "filter": ["lowercase"]}
    analysis = {"filter": _ENGLISH, "analyzer": {"verbatim": verbatim, "content": _NATURAL, "hashtag": _HASHTAG}}
    fields = typed("long", integers) | typed("keyword", "language properties") | typed("date", "created_at")
    fields |= typed("text", "text", analyzer="verbatim", fields=typed("text", "stemmed", analyzer="content"))
    return _definition(analysis, fields | typed("text", "tags", analyzer="hashtag"), number_of_shards=5)


_ACCOUNTS_DEFINITION = _definition(
    {
        "filter": _ENGLISH | {"word_joiner": {"type": "shingle", "output_unigrams": True, "token_separator": ""}},
        "analyzer": {
            "natural": _NATURAL,
            "verbatim": {"tokenizer": "standard", "filter": _FOLD},
            "word_join_analyzer": {"type": "custom", "tokenizer": "standard", "filter": [*_FOLD, "word_joiner"]},
            "edge_ngram": _PREFIXES,
        },
        "tokenizer": _edge_ngram(1),
    },
    typed("long", "id following_count followers_count")
    | typed("keyword", "properties")
    | typed("date", "last_status_at")
    | _with_prefixes("display_name username", "verbatim")
    | typed("text", "text", analyzer="verbatim", fields=typed("text", "stemmed", analyzer="natural")),
)
_TAGS_DEFINITION = _definition(
    {"analyzer": {"content": _HASHTAG, "edge_ngram": _PREFIXES}, "tokenizer": _edge_ngram(2)},
    _with_prefixes("name", "content")
    | typed("boolean", "reviewed")
    | typed("long", "usage")
    | typed("date", "last_status_at"),
)
_POSTS = [
    ("Running along the river this morning", ["MorningRun"]),
    ("The cat's new bed, see https://pets.example/cats?id=7", ["CatsOfMastodon"]),
    ("Un café près de l'école", []),
    ("She runs a small cafe with two cats", ["cats", "SmallBusiness"]),
    ("Write to ada@mail.example about the morning run", []),
    ("No cats this morning, only dogs", ["dogs"]),
]
_FIRST_ID = 114_000_000_000_000_001


def _post(n):
    text, tags = _POSTS[n]
    source = {
        "id": _FIRST_ID + n,
        "account_id": n % 2,
        "text": text,
        "tags": tags,
        "language": "fr" if n == 2 else "en",
    }
    return source | {"properties": ["link"] * ("://" in text), "created_at": f"2025-03-0{n + 1}T23:30:00.000Z"}


def _statuses(must, *filters, must_not=()):
    own = {"bool": {"must": [{"term": {"_index": "statuses"}}, {"term": {"searchable_by": 1}}]}}
    visible = {"bool": {"should": [{"term": {"_index": "public_statuses"}}, own], "minimum_should_match": 1}}
    query = {"bool": {"must": must, "must_not": must_not, "filter": [visible, *filters]}}
    body = {"query": query, "collapse": {"field": "id"}, "sort": [{"id": {"order": "desc"}}], "size": 20, "from": 0}
    return Search("/public_statuses,statuses/_search", body)


def _words(text, fields=("text", "text.stemmed")):
    return {"multi_match": {"type": "most_fields", "query": text, "fields": fields, "operator": "and"}}


def _tags(text):
    functions = [
        {"field_value_factor": {"field": "usage", "modifier": "log2p", "missing": 0}},
        {"gauss": {"last_status_at": {"scale": "7d", "offset": "14d", "decay": 0.5}}},
    ]
    query = {"query": _words(text, ("name.edge_ngram", "name")), "functions": functions, "boost_mode": "multiply"}
    return Search("/tags/_search", {"query": {"function_score": query}, "size": 20, "from": 0})


def _accounts(text):
    fields = ([name, f"{name}.*"] for name in ("username", "display_name"))
    names = {
        "dis_max": {
            "queries": [{"multi_match": {"query": text, "type": "most_fields", "fields": own}} for own in fields]
        }
    }
    script = {"script_score": {"script": {"source": "Math.log1p(doc['followers_count'].value)"}}}
    scored = {"query": {"bool": {"must": [names], "must_not": []}}, "functions": [script]}
    scored |= {"boost_mode": "sum", "score_mode": "sum"}
    query = {"bool": {"must": {"function_score": scored}, "should": [{"terms": {"id": [1], "boost": 100}}]}}
    return Search("/accounts/_search", {"query": query, "size": 20, "from": 0, "timeout": "10s"}, needs_painless=True)


APPLICATION = Application(
    {
        "/accounts": _ACCOUNTS_DEFINITION,
        "/tags": _TAGS_DEFINITION,
        "/public_statuses": _statuses_definition("id account_id"),
        "/statuses": _statuses_definition("id account_id searchable_by"),
    },
    {
        "accounts": {
            str(n): {"id": n, "username": name.lower().replace(" ", ""), "display_name": name, "followers_count": 10**n}
            for n, name in enumerate(("Ada Byron", "Adam Smith", "Grace Adams", "Alan Kay"))
        },
        "tags": {
            name: {"name": name, "reviewed": True, "usage": 3**n}
            | {"last_status_at": (datetime.now(UTC) - timedelta(days=7 * n)).isoformat()}
            for n, name in enumerate(("cats", "CatsOfMastodon", "Caturday", "catering", "dogs", "BlackCats"))
        },
        "public_statuses": {str(_FIRST_ID + n): _post(n) for n in range(4)},
        "statuses": {str(_FIRST_ID + n): _post(n) | {"searchable_by": [2 if n == 5 else 1]} for n in range(3, 6)},
    },
    {
        "stem": _statuses([_words("run")]),
        "accent": _statuses([_words("cafe")]),
        "url": _statuses([_words("https://pets.example/cats?id=7")]),
        "phrase": _statuses([{"match_phrase": {"text": {"query": "this morning"}}}]),
        "hashtag": _statuses([{"match": {"tags": {"query": "#cats"}}}]),
        "excluded": _statuses([_words("cats")], {"term": {"language": "en"}}, must_not=[_words("bed")]),
        "during": _statuses(
            [], {"range": {"created_at": {"gte": "2025-03-03", "lte": "2025-03-03", "time_zone": "Europe/Berlin"}}}
        ),
        "tag_prefix": _tags("cat"),
        "tag_word": _tags("cats"),
        "accounts": _accounts("ada"),
    },
)
