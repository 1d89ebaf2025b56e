"""Members of different generations reject each other in the handshake."""

import hmac
from itertools import product

import pytest

from net.security.generation import ORIGINAL_GENERATION, RestoreGeneration
from net.security.handshake import HELLO, ClientHandshake, PeerNotAuthenticated, ServerHandshake

KEY = b"k" * 32
CALLER = b"c" * 32
LISTENER = b"l" * 32


def released_proof(role: bytes, nonces: bytes) -> bytes:
    """The proof as release 0.3 computes it."""
    return hmac.digest(KEY, HELLO + role + nonces, "sha256")


@pytest.mark.parametrize(("calling", "listening"), list(product((None, ORIGINAL_GENERATION, 7, 8), repeat=2)))
def test_handshake_fails_only_between_different_generations(calling, listening):
    caller = ClientHandshake([KEY], CALLER, calling)
    listener = ServerHandshake([KEY], LISTENER, listening)
    response = listener.receive(caller.greeting)
    if None not in (calling, listening) and calling != listening:
        with pytest.raises(PeerNotAuthenticated, match="not restored from the same backup"):
            caller.receive(response)
        assert caller.rest is listener.rest is None
    else:
        listener.receive(caller.receive(response))
        assert caller.rest == listener.rest == b""
        assert caller.generation == listener.generation == (calling or listening or ORIGINAL_GENERATION)


@pytest.mark.parametrize("generation", [None, ORIGINAL_GENERATION, 7])
def test_the_previous_release_connects_only_to_members_that_were_not_restored(generation):
    listener = ServerHandshake([KEY], LISTENER, generation)
    response = listener.receive(HELLO + CALLER)
    assert (response[32:] == released_proof(b"listener", CALLER + response[:32])) == (not generation)

    caller = ClientHandshake([KEY], CALLER, generation)
    nonces = caller.greeting.removeprefix(HELLO) + LISTENER
    if generation:
        with pytest.raises(PeerNotAuthenticated):
            listener.receive(released_proof(b"caller", CALLER + response[:32]))
        with pytest.raises(PeerNotAuthenticated):
            caller.receive(LISTENER + released_proof(b"listener", nonces))
    else:
        assert caller.receive(LISTENER + released_proof(b"listener", nonces)) == released_proof(b"caller", nonces)


class Connection:
    is_aborted = False

    def abort(self):
        self.is_aborted = True

    def is_closing(self):
        return self.is_aborted


def test_a_member_that_receives_data_drops_its_connections_to_other_generations():
    generation = RestoreGeneration()
    original = Connection()
    restored = Connection()
    generation.has_data = lambda: False
    assert generation.admit_connection(original, ORIGINAL_GENERATION)
    assert generation.admit_connection(restored, 7)
    generation.has_data = lambda: True
    assert not generation.admit_connection(Connection(), 7)
    assert (original.is_aborted, restored.is_aborted) == (False, True)
