from services.objects import xml_documents


def test_cached_results_are_limited_by_the_size_of_their_documents(monkeypatch):
    monkeypatch.setattr(xml_documents, "CACHED_BYTES_MAX", 250_000)
    parsed = []
    parse = xml_documents.cache_by_document(lambda document: parsed.append(document[:1]) or len(document))
    assert {parse(name * 100_000) for name in (b"a", b"b", b"a", b"c", b"a", b"b")} == {100_000}
    assert parsed == [b"a", b"b", b"c", b"b"]
