"""Tests of key rotation without downtime, and of rejecting corrupt, unencrypted and other clusters' messages."""

import itertools
import random
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.membership import envelope
from cluster.membership.envelope import (
    SEAL_BYTES,
    Channel,
    DecryptionFailed,
    EnvelopeRejected,
    EnvelopeRejectReason,
    GossipEnvelopeCodec,
    KeyRing,
)
from runtime.sim import SeededRandomness

OLD = b"o" * 32
NEW = b"n" * 32
OTHER = b"x" * 16


def make_key_ring(*keys: bytes, seed: int = 1) -> KeyRing:
    return KeyRing(keys, SeededRandomness(random.Random(seed)))


def test_decryption_requires_same_key_and_associated_data() -> None:
    sealed = make_key_ring(OLD).seal(b"message", b"beside")
    assert len(sealed) == len(b"message") + SEAL_BYTES
    assert b"message" not in sealed
    assert make_key_ring(OLD, seed=2).open(sealed, b"beside") == b"message"
    with pytest.raises(DecryptionFailed):
        make_key_ring(OLD).open(sealed, b"besides")
    with pytest.raises(DecryptionFailed):
        make_key_ring(OTHER).open(sealed, b"beside")
    for at in range(len(sealed)):
        with pytest.raises(DecryptionFailed):
            make_key_ring(OLD).open(sealed[:at] + bytes((sealed[at] ^ 1,)) + sealed[at + 1 :], b"beside")
        with pytest.raises(DecryptionFailed):
            make_key_ring(OLD).open(sealed[:at], b"beside")


def test_key_rotation_has_no_downtime() -> None:
    members = [make_key_ring(OLD, seed=seed) for seed in range(3)]
    for keys in ((OLD, NEW), (NEW, OLD), (NEW,)):
        for number in range(3):
            members[number] = make_key_ring(*keys, seed=number)
            assert all(other.open(one.seal(b"x", b""), b"") == b"x" for one in members for other in members)
    with pytest.raises(DecryptionFailed):
        members[0].open(make_key_ring(OLD).seal(b"x", b""), b"")


@pytest.mark.parametrize("keys", [(), (b"short",), tuple(bytes((number,)) * 16 for number in range(9))])
def test_invalid_keys_are_rejected(keys: tuple[bytes, ...]) -> None:
    with pytest.raises(ValueError, match="must"):
        make_key_ring(*keys)


def test_nonces_are_unique(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(envelope, "_COUNTER_END", 5)
    ring = make_key_ring(OLD)
    nonces = [ring.seal(b"", b"")[:12] for _ in range(23)]
    assert len(set(nonces)) == 23
    assert len({nonce[:8] for nonce in nonces}) == 5, "a new random part each time that the counter is used up"


def test_without_a_key_the_library_is_not_imported() -> None:
    script = "import sys, cluster.membership.driver; sys.exit('cryptography' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == 0


def ring(key: bytes = b"k" * 16) -> KeyRing:
    return KeyRing((key,), SeededRandomness(random.Random(1)))


def rejection_reason(
    envelope: GossipEnvelopeCodec, data: bytes, channel: Channel = Channel.DATAGRAM
) -> EnvelopeRejectReason:
    with pytest.raises(EnvelopeRejected) as caught:
        envelope.unwrap(data, channel)
    return caught.value.reason


@pytest.mark.parametrize("sealed", [False, True])
def test_envelope_round_trip(sealed: bool) -> None:
    envelope = GossipEnvelopeCodec("here", ring() if sealed else None)
    for channel in Channel:
        data = envelope.wrap(b"message", channel)
        assert envelope.unwrap(data, channel) == b"message"


def test_invalid_envelopes_are_rejected_with_reason() -> None:
    plain = GossipEnvelopeCodec("here")
    sealed = GossipEnvelopeCodec("here", ring())
    data = plain.wrap(b"message", Channel.DATAGRAM)
    assert rejection_reason(plain, b"") is EnvelopeRejectReason.SHORT
    assert rejection_reason(plain, b"\x02" + data[1:]) is EnvelopeRejectReason.VERSION
    assert rejection_reason(plain, data[:-1] + b"x") is EnvelopeRejectReason.CHECKSUM
    assert rejection_reason(GossipEnvelopeCodec("there"), data) is EnvelopeRejectReason.CHECKSUM
    assert rejection_reason(plain, data, Channel.STREAM) is EnvelopeRejectReason.CHECKSUM
    assert rejection_reason(sealed, data) is EnvelopeRejectReason.UNSEALED
    secret = sealed.wrap(b"message", Channel.DATAGRAM)
    assert rejection_reason(plain, secret) is EnvelopeRejectReason.KEY
    assert rejection_reason(GossipEnvelopeCodec("there", ring()), secret) is EnvelopeRejectReason.KEY
    assert rejection_reason(sealed, secret, Channel.STREAM) is EnvelopeRejectReason.KEY
    assert rejection_reason(GossipEnvelopeCodec("here", ring(b"x" * 16)), secret) is EnvelopeRejectReason.KEY
    assert rejection_reason(sealed, secret[:9]) is EnvelopeRejectReason.KEY


def test_encryption_can_be_enabled_in_three_rolling_steps() -> None:
    steps = [
        GossipEnvelopeCodec("here"),
        GossipEnvelopeCodec("here", ring(), seal_outgoing=False, refuse_unsealed=False),
        GossipEnvelopeCodec("here", ring(), refuse_unsealed=False),
        GossipEnvelopeCodec("here", ring()),
    ]
    for one, other in itertools.pairwise(steps):
        for source, target in ((one, other), (other, one)):
            assert target.unwrap(source.wrap(b"x", Channel.DATAGRAM), Channel.DATAGRAM) == b"x"


@given(st.binary(max_size=80), st.booleans(), st.sampled_from(Channel))
def test_arbitrary_bytes_raise_only_envelope_errors(data: bytes, sealed: bool, channel: Channel) -> None:
    envelope = GossipEnvelopeCodec("here", ring() if sealed else None)
    # Random bytes have a valid checksum with a probability of 2 ** -32.
    for start in (b"", b"\x01\x00", b"\x01\x01"):
        with pytest.raises(EnvelopeRejected):
            envelope.unwrap(start + data, channel)


def test_a_label_is_bounded() -> None:
    with pytest.raises(ValueError, match="64 bytes"):
        GossipEnvelopeCodec("é" * 33)
