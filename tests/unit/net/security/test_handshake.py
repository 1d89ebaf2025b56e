"""The cluster key handshake without a network: accepted peers, rejected peers, and arbitrary input."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from net.security.handshake import (
    HELLO,
    NONCE_BYTES,
    PROOF_BYTES,
    ClientHandshake,
    PeerNotAuthenticated,
    ServerHandshake,
)

OLD = b"o" * 32
NEW = b"n" * 16
CALLER_NONCE = b"c" * NONCE_BYTES
LISTENER_NONCE = b"l" * NONCE_BYTES


def caller(*keys: bytes) -> ClientHandshake:
    return ClientHandshake(keys, CALLER_NONCE)


def listener(*keys: bytes, refuse_unproven: bool = True) -> ServerHandshake:
    return ServerHandshake(keys, LISTENER_NONCE, refuse_unproven=refuse_unproven)


@pytest.mark.parametrize(
    ("calling", "listening"),
    [([OLD], [OLD]), ([OLD, NEW], [OLD]), ([NEW, OLD], [OLD, NEW]), ([OLD, NEW], [NEW, OLD]), ([NEW], [NEW, OLD])],
)
def test_handshake_succeeds_with_listener_primary_key(calling: list[bytes], listening: list[bytes]) -> None:
    ours = caller(*calling)
    theirs = listener(*listening)
    proof = ours.receive(theirs.receive(ours.greeting))
    assert ours.rest == b""
    assert theirs.rest is None, "the listener accepted an unauthenticated peer"
    assert theirs.receive(proof) == b""
    assert theirs.rest == b""


def test_bytes_after_handshake_are_passed_on() -> None:
    ours = caller(OLD)
    theirs = listener(OLD)
    proof = ours.receive(theirs.receive(ours.greeting) + b"settings")
    theirs.receive(proof + b"PRI")
    assert (ours.rest, theirs.rest) == (b"settings", b"PRI")


@given(sizes=st.lists(st.integers(1, 40), min_size=1))
def test_handshake_accepts_any_chunking(sizes: list[int]) -> None:
    ours = caller(OLD)
    theirs = listener(OLD)
    to_theirs = ours.greeting
    to_ours = b""
    turn = 0
    while ours.rest is None or theirs.rest is None:
        size = sizes[turn % len(sizes)]
        turn += 1
        if to_theirs:
            to_ours += theirs.receive(to_theirs[:size])
            to_theirs = to_theirs[size:]
        if to_ours:
            to_theirs += ours.receive(to_ours[:size])
            to_ours = to_ours[size:]
    assert (ours.rest, theirs.rest) == (b"", b"")


def test_a_caller_refuses_a_listener_with_another_key() -> None:
    ours = caller(OLD)
    with pytest.raises(PeerNotAuthenticated):
        ours.receive(listener(NEW).receive(ours.greeting))


def test_reflected_proof_is_rejected() -> None:
    theirs = listener(OLD)
    answer = theirs.receive(HELLO + LISTENER_NONCE)
    with pytest.raises(PeerNotAuthenticated):
        theirs.receive(answer[NONCE_BYTES:])


def test_replayed_proof_is_rejected() -> None:
    ours = caller(OLD)
    theirs = listener(OLD)
    recorded = ours.receive(theirs.receive(ours.greeting))
    later = ServerHandshake([OLD], b"m" * NONCE_BYTES)
    later.receive(ours.greeting)
    with pytest.raises(PeerNotAuthenticated):
        later.receive(recorded)


def test_unauthenticated_client_is_allowed_only_in_permissive_mode() -> None:
    with pytest.raises(PeerNotAuthenticated):
        listener(OLD).receive(b"PRI * HTTP/2.0")
    lenient = listener(OLD, refuse_unproven=False)
    assert lenient.receive(b"PRI * HTTP/2.0") == b""
    assert lenient.rest == b"PRI * HTTP/2.0"


@given(chunks=st.lists(st.binary(max_size=150), max_size=8), well_begun=st.booleans(), as_caller=st.booleans())
def test_arbitrary_bytes_never_authenticate(chunks: list[bytes], well_begun: bool, as_caller: bool) -> None:
    end: ClientHandshake | ServerHandshake = caller(OLD, NEW) if as_caller else listener(OLD, NEW)
    if well_begun and not as_caller:
        end.receive(HELLO + bytes(NONCE_BYTES))
    sent = 0
    try:
        for chunk in chunks:
            sent += len(end.receive(chunk))
            assert end.rest is None
    except PeerNotAuthenticated:
        pass
    assert sent <= NONCE_BYTES + PROOF_BYTES, "an unauthenticated peer got more than one response"
