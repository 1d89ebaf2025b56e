"""Tests that caches release large arguments and results, which clients can supply."""

import json
import re
import time
import weakref
from importlib import import_module

import pytest
import re2
from google.protobuf.timestamp_pb2 import Timestamp

from net.http.message import Headers
from net.s3.signature import CredentialScope
from services.cache.algorithms import glob
from services.cache.values.stream import _pack_block
from services.documents.expressions.parser import parse_update
from services.gateway.proxy.heads import RequestHead
from services.objects import xml_documents
from services.objects.access import acl
from services.objects.access.patterns import compile_wildcard
from services.objects.rules.cors import parse_cors
from services.telemetry.promql.literals import compile_pattern
from services.telemetry.tsdb import labels
from structures.memoize import retained_bytes


def text(number, size=30_000):
    return f"n{number}".ljust(size, "a")


def policy(number):
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "*", "Sid": str(number)}
    return json.dumps({"Statement": statement | {"Condition": {"NumericEquals": {"s3:max-keys": [1] * 6000}}}}).encode()


def padded(number, root, content=""):
    return f"<{root}>{content}<!--{text(number, 900_000)}--></{root}>".encode()


def head(number):
    return RequestHead([(b"x-forwarded-for", text(number).encode())], host=b"h")


def credential(number):
    return f"{text(number)}/20240101/r/s3/aws4_request"


OWNERSHIP = "<Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule>"

# Each function with a number of calls that is below its entry limit, and the arguments of each call.
CASES = {
    "cluster.aws.sigv4.parse_credential": (200, lambda n: [credential(n)]),
    "cluster.aws.sigv4._parse_authorization_prefix": (
        200,
        lambda n: [f"AWS4-HMAC-SHA256 Credential={credential(n)}, SignedHeaders=host"],
    ),
    "cluster.aws.sigv4._split_signed_headers": (30, lambda n: [";".join(map(str, range(n, n + 6000)))]),
    "cluster.aws.sigv4.parse_amz_date": (400, lambda n: [text(n)]),
    "cluster.telemetry.otlp_encoding._encode_attribute": (200, lambda n: [b"\x4a", "key", text(n)]),
    "net.s3.signature.signing_key": (400, lambda n: ["secret", CredentialScope("20240101", text(n), "s3")]),
    "net.rpc.http2.headers._encode_cached": (200, lambda n: [(text(n).encode(), b"")]),
    "net.rpc.transcoding.fields.find_field": (400, lambda n: [Timestamp.DESCRIPTOR, (text(n),)]),
    "net.rpc.transcoding.fields._setter_for_path": (400, lambda n: [Timestamp.DESCRIPTOR, (text(n),)]),
    "net.rpc.transcoding.headers.parse_call_parameters": (200, lambda n: [Headers([("x", text(n))]), ""]),
    "services.broker.api.sqs.denials.has_denial": (400, lambda n: [json.dumps({"Id": text(n)})]),
    "services.broker.topics.settings._parse_settings": (400, lambda n: [(("compression.type", text(n)),)]),
    "services.cache.algorithms.glob.matcher": (10, lambda n: [text(n, 300_000).encode()]),
    "services.cache.values.stream._unpack_block": (20, lambda n: [_pack_block([n], [[b"ab"] * 60_000])]),
    "services.documents.expressions.parser.parse_update": (130, lambda n: [f"SET n{n}=b" + ",a=b" * 1000]),
    "services.documents.expressions.parser.parse_projection": (130, lambda n: [f"n{n}" + ",a" * 2000]),
    "services.documents.expressions.parser.parse_condition": (130, lambda n: [f"n{n} = b".ljust(4000)]),
    "services.documents.model.values._decode_binary": (3, lambda n: [text(n, 4 << 20)]),
    "services.gateway.auth.browser_tokens._with_bearer_token": (100, lambda n: [head(n), b"token"]),
    "services.gateway.json_transcoding._grpc_request_head": (100, lambda n: [head(n)]),
    "services.gateway.proxy.client_address._normalize_ip": (400, lambda n: [text(n)]),
    "services.gateway.proxy.client_address._resolve_proxied_client": (
        40,
        lambda n: ["127.0.0.1", b"h" * 250, "http", b"1.1", ((b"x-forwarded-for", b"," * 1000 + b"%d" % n),), bool],
    ),
    "services.objects.access.acl.decode": (200, lambda n: [acl.encode([acl.Grant(text(n), 1)]), "owner"]),
    "services.objects.access.denials.parse_stored_policy": (20, lambda n: [policy(n), "bucket"]),
    "services.objects.access.policy.parse_policy": (6, lambda n: [policy(n), "bucket"]),
    "services.objects.access.ownership.parse_ownership": (12, lambda n: [padded(n, "OwnershipControls", OWNERSHIP)]),
    "services.objects.access.public_access.parse_public_access_block": (
        12,
        lambda n: [padded(n, "PublicAccessBlockConfiguration")],
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_large_entries_are_evicted_before_the_entry_limit_is_reached(name):
    module, _, attribute = name.rpartition(".")
    function = getattr(import_module(module), attribute)
    count, make_arguments = CASES[name]
    function.cache_clear()
    for number in range(count):
        arguments = make_arguments(number)
        result = function(*arguments)
    assert function.cache_info().currsize < count < function.cache_info().maxsize
    hits = function.cache_info().hits
    assert function(*arguments) is result
    assert function.cache_info().hits == hits + 1
    function.cache_clear()


def test_ordinary_long_expressions_stay_cached():
    texts = [f"SET n{n} = :n" + "".join(f", #attribute{at} = :v{at}" for at in range(30)) for n in range(200)]
    parse_update.cache_clear()
    for each in texts * 2:
        parse_update(each)
    assert parse_update.cache_info().misses == len(texts)


def test_long_wildcards_and_globs_are_released():
    patterns = [weakref.ref(compile_wildcard("a" * 2000).__self__), weakref.ref(glob.matcher(b"a" * 2000).__self__)]
    compile_wildcard.cache_clear()
    glob.matcher.cache_clear()
    assert [each() for each in patterns] == [None, None]


def test_a_long_glob_is_compiled_only_for_a_string_that_is_long_enough(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(re, "compile", None)
        matches = glob.matcher(rb"a?[x\]y]\*" * 1000 + b"*[z")
        assert not matches(b"a" * 4000)
    assert matches(b"ab]*" * 1000 + b"z")
    assert not matches(b"ab]*" * 1000 + b"y")


def test_a_wildcard_is_translated_in_linear_time(monkeypatch):
    monkeypatch.setattr(re, "compile", lambda *_, empty=re.compile(""): empty)
    started_s = time.process_time()
    compile_wildcard.__wrapped__("?" * 1_000_000)
    assert time.process_time() - started_s < 3


def test_parsed_cors_rules_are_not_much_larger_than_their_document():
    headers = "".join(f"<AllowedHeader>{number}*</AllowedHeader>" for number in range(1000))
    rule = f"<CORSRule><AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod>{headers}</CORSRule>"
    document = f"<CORSConfiguration>{rule}</CORSConfiguration>".encode()
    assert retained_bytes(parse_cors(document)) < 3 * len(document)


def test_bucket_configurations_are_weighed_by_their_parsed_size(monkeypatch):
    monkeypatch.setattr(xml_documents, "CACHED_BYTES_MAX", 250_000)
    parsed = []
    parse = xml_documents.cache_by_document(lambda document: parsed.append(document) or bytes(int(document)))
    for document in (b"200000", b"100000", b"200000", b"300000", b"300000"):
        parse(document)
    assert parsed == [b"200000", b"100000", b"200000", b"300000"]


def test_the_label_cache_counts_pairs_that_are_not_shared(monkeypatch):
    monkeypatch.setattr(labels, "CACHE_BYTES_MAX", 200_000)
    cache = labels.LabelCache(lambda key: labels.make_labels((f"l{n}", f"{key.decode()}-{n}") for n in range(64)))
    for number in range(200):
        assert cache[b"%d" % number]
        assert len(cache) <= 20


def test_re2_does_not_cache_promql_patterns_a_second_time():
    assert compile_pattern("a+b") is compile_pattern("a+b")
    compile_pattern("only in this test")
    assert re2._Regexp._make.cache_info().currsize == 0


def test_native_token_filters_share_one_cache():
    pytest.importorskip("tantivy")
    filters = import_module("services.search.mapping.term_filters")
    filters._apply_cached.cache_clear()
    assert [filters.native_filter("stemmer", each)("walked") for each in ("english", "german")] == ["walk", "walked"]
    assert filters._apply_cached.cache_info().currsize == 2
