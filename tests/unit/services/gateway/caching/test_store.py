from services.gateway.caching.freshness import ReusePolicy
from services.gateway.caching.store import ResponseStore
from services.gateway.caching.stored import VARIANTS_MAX, StoredResponse
from services.gateway.proxy.heads import ResponseHead


def stored(body: bytes, vary: bytes = b"") -> StoredResponse:
    terms = ReusePolicy(0, 10, varies=(vary,) if vary else ())
    return StoredResponse.from_response(ResponseHead(200, b"", len(body)), terms, (body,), 0, 0)


def test_replacing_entry_bypasses_admission_policy() -> None:
    store = ResponseStore(30_000, counts_use=True)
    keys = [b"u http://a/%d" % number for number in range(4)]
    for key in keys:
        store.put(key, b"", stored(b"old"))
    for _ in range(9):
        for key in keys[1:]:
            store.resources.get(key)
    store.put(keys[0], b"", stored(bytes(15_000)))
    found = store.resources.peek(keys[0])
    assert found is not None
    reply = found.find(b"")
    assert reply is not None
    assert reply.length == 15_000
    assert store.resources.weight <= 30_000


def test_variant_limit_evicts_oldest() -> None:
    store = ResponseStore(10_000_000)
    for number in range(VARIANTS_MAX + 1):
        store.put(b"k", b"a: %d\r\n" % number, stored(b"%d" % number, b"a"))
    resource = store.resources.peek(b"k")
    assert resource is not None
    assert resource.find(b"a: 0\r\n") is None
    assert resource.find(b"a: 1\r\n") is not None


def test_responses_with_different_vary_coexist() -> None:
    store = ResponseStore(10_000_000)
    german = stored(b"de", b"accept-language")
    plain = stored(b"plain")
    store.put(b"k", b"accept-language: de\r\n", german)
    store.put(b"k", b"accept-language: en\r\n", plain)
    resource = store.resources.peek(b"k")
    assert resource is not None
    assert resource.find(b"accept-language: fr\r\n") is plain
    store.remove_variant(b"k", plain)
    assert resource.find(b"accept-language: fr\r\n") is None
    assert resource.find(b"accept-language: DE\r\n") is german
