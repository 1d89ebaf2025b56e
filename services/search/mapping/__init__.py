r"""Index settings, analyzers, mappings and the conversion of documents.

Minor differences from OpenSearch, in addition to those in docs/search-api.md:

- The `standard` tokenizer splits at soft hyphens. It splits neither between Latin and Katakana or Thai letters, nor
  long words at 255 characters.
- The character classes `punctuation` and `symbol` have only ASCII characters. `edge_ngram` rejects `side: back`.
- Built-in analyzers apply `char_filter`, `simple` applies `stopwords`, and `whitespace` applies `max_token_length`.
  OpenSearch ignores them.
- `kstem` and `light_english` remove plurals, `-ed` and `-ing` by rule, also from words that OpenSearch keeps, such as
  `running`. They keep other suffixes, such as `-ly`.
- Stop word lists that tantivy lacks, such as `_czech_`, come from the Stopwords ISO collection, so their words differ.
  They can be much longer: `_czech_` also removes `dobrý` (good) and `den` (day). List the words to avoid that.
  `_serbian_` is rejected, and the analyzers `arabic`, `greek`, `romanian` and `turkish` remove no stop words by
  default.
- Turkish lowercases `I` to `i`.
- Unlike in Java's regular expressions, `.` matches `\r`, `$` does not match before a final line feed, and `(?i)` also
  applies outside ASCII. An analyzer first seeks a match in the next 1 to 16 KiB, so a shorter alternative can win over
  a longer match.
- `shingle` produces no filler for stop words at the end of a text.
- `uax_url_email` recognizes a host without a scheme only in two-letter and about 20 common top-level domains.
- A `dense_vector` without `dims` takes them from its first vector, as in Elasticsearch.
- `constant_keyword` requires `value` and cannot be added to an existing mapping.
- A bound of a `date_range` value cannot use `now`.
- `YYYY-MM-dd` is parsed like `yyyy-MM-dd`; OpenSearch drops the month and the day. `yyyy-ww` is parsed like `YYYY-ww`.
- A single string in `synonyms`, `rules`, `mappings` or `patterns` is one entry, where OpenSearch splits it at commas.
  `default_search_quoted` has no effect.
- Only the list `synonyms` can have comments.
- `copy_to` does not copy a null.
- An unpaired surrogate escape in a document is stored as `\ufffd`.
- `ignore_above` counts code points instead of UTF-16 units.
- Of duplicate keys in a document, the last one is indexed.
- If a later mapping makes a stored document too large to index, a rebuild skips its further values. The source stays
  whole.
- The settings `max_docvalue_fields_search`, `mapping.depth.limit` and `mapping.nested_fields.limit` apply only if an
  index sets them.
"""
