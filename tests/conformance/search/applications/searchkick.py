"""Searchkick v6.1.2, commit fd27bac5: lib/searchkick/{index_options,query}.rb.

`products` is the index of a model without options. `stores` has `word_start: [:name], locations: [:location]`.
"""

from tests.conformance.search.applications.model import Application, Search

_FOLD = ["lowercase", "asciifolding"]
_GRAMS = {
    "start": ["searchkick_edge_ngram"],
    "middle": ["searchkick_ngram"],
    "end": ["reverse", "searchkick_edge_ngram", "reverse"],
}


def _analyzer(tokenizer, filters, **more):
    return {"type": "custom", "tokenizer": tokenizer, "filter": filters, **more}


def _stemmed(*filters):
    return _analyzer("standard", [*_FOLD, *filters, "searchkick_stemmer"], char_filter=["ampersand"])


_ANALYZERS = {
    "keyword": _analyzer("keyword", ["lowercase"]),
    "index": _stemmed("searchkick_index_shingle"),
    "search": _stemmed("searchkick_search_shingle"),
    "search2": _stemmed(),
    "autocomplete_search": _analyzer("keyword", _FOLD),
    "word_search": _analyzer("standard", _FOLD),
    "suggest_index": _analyzer("standard", [*_FOLD, "searchkick_suggest_shingle"]),
    **{f"text_{part}_index": _analyzer("keyword", _FOLD + filters) for part, filters in _GRAMS.items()},
    **{f"word_{part}_index": _analyzer("standard", _FOLD + filters) for part, filters in _GRAMS.items()},
}
_JOINED = {"type": "shingle", "token_separator": ""}
_FILTERS = {
    "index_shingle": _JOINED,
    "search_shingle": _JOINED | {"output_unigrams": False, "output_unigrams_if_no_shingles": True},
    "suggest_shingle": {"type": "shingle", "max_shingle_size": 5},
    "edge_ngram": {"type": "edge_ngram", "min_gram": 1, "max_gram": 50},
    "ngram": {"type": "ngram", "min_gram": 1, "max_gram": 50},
    "stemmer": {"type": "snowball", "language": "English"},
}


def _string(**analyzers):
    analyzers["analyzed"] = "searchkick_index"
    fields = {name: {"type": "text", "index": True, "analyzer": each} for name, each in analyzers.items()}
    return {"type": "keyword", "ignore_above": 30_000, "fields": fields}


def _definition(properties):
    analysis = {
        "analyzer": {f"searchkick_{name}": each for name, each in _ANALYZERS.items()},
        "filter": {f"searchkick_{name}": each for name, each in _FILTERS.items()},
        "char_filter": {"ampersand": {"type": "mapping", "mappings": ["&=> and "]}},
    }
    template = {"string_template": {"match": "*", "match_mapping_type": "string", "mapping": _string()}}
    return {
        "settings": {"analysis": analysis, "index": {"max_ngram_diff": 49, "max_shingle_diff": 4}},
        "mappings": {"properties": properties, "_routing": {}, "dynamic_templates": [template]},
    }


_PRODUCTS = [
    "Whole Milk", "Milk Chocolate Bar", "Almond Milk, unsweetened", "Silk Scarf", "Mild Salsa", "Mink Oil",
    "Pepper Mill", "Dish Washer Soap", "Dishwasher Tablets", "Ben & Jerry's Ice Cream", "Jalapeño Peppers",
    "Tomatoes", "Tomato Soup", "Zucchini", "Peanut Butter", "Butter", "Green Apples", "Apple Juice", "Mile Marker",
    "Sea Salt",
]  # fmt: skip
_STORES = {
    "Mission Market": (37.76, -122.42),
    "Marina Grocery": (37.80, -122.44),
    "Oakland Farmers Market": (37.81, -122.27),
    "San Jose Mart": (37.33, -121.89),
    "Brooklyn Marketplace": (40.68, -73.94),
}


def _variants(text, *analyzers):
    exact = [{"query": text, "boost": 10, "operator": "and", "analyzer": f"searchkick_{each}"} for each in analyzers]
    fuzzy = {"fuzziness": 1, "prefix_length": 0, "max_expansions": 3, "boost": 1, "fuzzy_transpositions": True}
    return exact + [each | fuzzy for each in exact]


def _text(text, field=None):
    queries = [
        {"match": {field: each}} if field else {"multi_match": each | {"fields": ["*.analyzed"], "type": "best_fields"}}
        for each in _variants(text, "search", "search2")
    ]
    return {"bool": {"should": [{"dis_max": {"queries": queries}}]}}


def _word_start(text):
    variants = _variants(text, "word_search")
    prefixes = {"bool": {"should": [{"match": {"name.word_start": each}} for each in variants]}}
    query = {"bool": {"must": prefixes, "should": {"match": {"name.analyzed": variants[0]}}}}
    return {"bool": {"should": [{"dis_max": {"queries": [query]}}]}}


def _search(query, index="products", **more):
    return Search(f"/{index}/_search", {"query": query, "timeout": "11000ms", "_source": False, "size": 10_000} | more)


def _where(*filters, index="products"):
    return _search({"bool": {"must": {"match_all": {}}, "filter": filters}}, index, sort={"price": "asc"})


_POPULARITY = {
    "field_value_factor": {"field": "orders_count", "factor": 1.0, "modifier": "ln2p"},
    "filter": {"exists": {"field": "orders_count"}},
}
_SIMILAR = {"like": [{"_index": "products", "_id": "0"}], "min_doc_freq": 1, "min_term_freq": 1}
_BOX = {"top_left": {"lat": 38, "lon": -123}, "bottom_right": {"lat": 37.5, "lon": -122.3}}
APPLICATION = Application(
    {
        "/products": _definition({}),
        "/stores": _definition(
            {"name": _string(word_start="searchkick_word_start_index"), "location": {"type": "geo_point"}}
        ),
    },
    {
        "products": {
            str(n): {"name": name, "aisle": ("Dairy", "Pantry", "Home")[n % 3], "in_stock": n % 4 != 3}
            | {"price": 7 * n % 20, "orders_count": n * n}
            for n, name in enumerate(_PRODUCTS)
        },
        "stores": {
            str(n): {"name": name, "location": {"lat": lat, "lon": lon}, "price": -n}
            for n, (name, (lat, lon)) in enumerate(_STORES.items())
        },
    },
    {
        "word": _search(_text("milk")),
        "stem": _search(_text("tomatoes")),
        "misspelling": _search(_text("zuchini")),
        "many_misspellings": _search(_text("milx")),
        "joined_words": _search(_text("dishwasher")),
        "split_word": _search(_text("dish washer")),
        "accent": _search(_text("jalapeno")),
        "ampersand": _search(_text("ben and jerry's")),
        "field": _search(
            _text("butter", "name.analyzed"), highlight={"fields": {"name.analyzed": {}}, "fragment_size": 0}
        ),
        "where": _where({"term": {"in_stock": {"value": True}}}, {"range": {"price": {"gt": 5, "lte": 15}}}),
        "ilike": _where({"regexp": {"name": {"value": ".*MILK.*", "flags": "NONE", "case_insensitive": True}}}),
        "aggs": _search(_text("apple"), aggs={"aisle": {"terms": {"field": "aisle", "size": 1000}}}),
        "boost_by": _search(
            {"function_score": {"functions": [_POPULARITY], "query": _text("milk"), "score_mode": "sum"}}
        ),
        "similar": _search(
            {"more_like_this": _SIMILAR | {"analyzer": "searchkick_search2", "fields": ["name.analyzed"]}}
        ),
        "word_start": _search(_word_start("mark"), "stores"),
        "near": _where(
            {"geo_distance": {"location": {"lat": 37.77, "lon": -122.41}, "distance": "10mi"}}, index="stores"
        ),
        "box": _where({"geo_bounding_box": {"location": _BOX}}, index="stores"),
    },
)
