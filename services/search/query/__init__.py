"""The compiler from search requests to plans.

Minor differences from OpenSearch, in addition to those in docs/search-api.md:

- A phrase that needs its `slop` scores 0.65 of an exact match, whatever the distance. Beyond 5,000 candidates or 4 MiB
  of them in a shard, it can use one occurrence for two words, need another slop for three or more words, or span two
  values of an array.
- The first fuzzy query after a refresh reads the field's terms, or only those with the prefix if it has
  `prefix_length`.
- The subfields of `search_as_you_type` can have other shingles around stop words and synonyms.
- Only the suggester searches a `completion` field: `term` and `match` get status 400, and a query on all fields skips
  it.
- `minimum_should_match` can count the parts of a word that `word_delimiter_graph` splits, and then matches more
  documents.
- Some queries match as written where OpenSearch matches nothing or fails: patterns and ranges on `_id`, a pattern after
  `_exists_:`, and `exists` with the field `*`. The query string `*` matches every document if `fields` contains `*`.
- In a query string, `n:-5`, `text:--` and `date:>="2024-01-15T10:00:00Z"` match as written. OpenSearch requires escapes
  for them. `>dog` is a range also with `fields`, where OpenSearch searches for the word.
- A query's `analyzer` does not apply to numeric fields. A `wildcard` field is searched like a `keyword`.
- A `regexp` can use `&` only outside groups and alternatives, and cannot use `~` as a complement. A long or complex
  `regexp` or `wildcard` is compared with every term of the field, which is slower.
- `flags_value` overrides `flags` in a `regexp`.
- The parent ID of a `join` field, `FIELD#PARENT`, matches nothing.
- `random_score` is reproducible for a seed and a field, but its numbers are not OpenSearch's.
- A decay function on `date_nanos` measures milliseconds; OpenSearch 3.5 scores all such values as infinitely distant.
- With `analyze_wildcard`, a `simple_query_string` omits a prefix that the analyzer removes, such as the stop word
  `of*`.
- In `intervals`, `not_containing` keeps an interval that merely overlaps the other one, and `before` excludes an
  interval at the same first position. A span has the score of its terms.
"""
