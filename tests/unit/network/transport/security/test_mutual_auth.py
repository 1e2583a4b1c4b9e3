"""Mutual authentication: both ends prove the cookie, and no recorded, reflected or changed frame is accepted."""

from dataclasses import dataclass

import pytest

from zmqcluster.network.transport.security import mutual_auth
from zmqcluster.network.transport.security.keyring import Keyring, derive_key
from zmqcluster.network.transport.security.mutual_auth import AUTHENTICATED_MAX, Identity, Prover, Verifier

A, B, C = Identity("a@10.0.0.5", 17), Identity("b@10.0.0.6", 18), Identity("c@10.0.0.7", 19)
SOURCE, OTHER_SOURCE = b"\x00\x00\x00\x00\x01", b"\x00\x00\x00\x00\x02"
COOKIE = "monster"


@dataclass
class Exchange:
    """The four frames of a successful authentication."""

    ask: bytes
    challenge: bytes
    proof: bytes
    proved: bytes


def verifier(own: Identity = B, *cookies: str) -> Verifier:
    return Verifier(Keyring(*(cookies or (COOKIE,))), own)


def prover(own: Identity = A, cookie: str = COOKIE) -> Prover:
    return Prover(derive_key(cookie), own)


def exchange(dialler: Prover, acceptor: Verifier, source: bytes = SOURCE) -> Exchange:
    ask = dialler.ask()
    challenge = acceptor.on_frame(source, ask)
    assert challenge is not None
    proof = dialler.on_reply(challenge)
    assert proof is not None
    proved = acceptor.on_frame(source, proof)
    assert proved is not None
    assert dialler.on_reply(proved) is None
    return Exchange(ask, challenge, proof, proved)


def test_both_sides_authenticate_and_the_acceptor_knows_the_dialler() -> None:
    dialler, acceptor = prover(), verifier()
    assert acceptor.identity(SOURCE) is None
    exchange(dialler, acceptor)
    assert dialler.is_done
    assert acceptor.identity(SOURCE) == A
    assert acceptor.identity(OTHER_SOURCE) is None


def test_every_accepted_cookie_is_valid() -> None:
    dialler, acceptor = prover(cookie="old"), verifier(B, "new", "old")
    exchange(dialler, acceptor)
    assert dialler.is_done


def test_dialler_without_the_cookie_gets_no_answer() -> None:
    assert verifier().on_frame(SOURCE, prover(cookie="another").ask()) is None


def test_dialler_that_knows_only_the_id_of_the_key_is_refused_after_the_challenge() -> None:
    acceptor, stranger = verifier(), prover(cookie="another")
    ask = stranger.ask()[:2] + derive_key(COOKIE).mark + stranger.ask()[6:]
    challenge = acceptor.on_frame(SOURCE, ask)
    assert challenge is not None
    forged = stranger.on_reply(challenge)
    assert forged is not None
    assert acceptor.on_frame(SOURCE, forged[:49] + ask) is None
    assert acceptor.identity(SOURCE) is None


def test_acceptor_without_the_cookie_is_not_authenticated() -> None:
    dialler = prover()
    ask = dialler.ask()
    stranger = verifier(B, "another")
    challenge = bytes((mutual_auth.CHALLENGE,)) + bytes(16) + B.pack()
    assert dialler.on_reply(challenge) is not None
    for forged in (b"", bytes((mutual_auth.PROVED,)), bytes((mutual_auth.PROVED,)) + bytes(32), ask):
        dialler.on_reply(forged)
    assert stranger.on_frame(SOURCE, ask) is None
    assert not dialler.is_done


def test_recorded_proof_is_refused_on_another_connection() -> None:
    acceptor = verifier()
    recorded = exchange(prover(), acceptor)
    assert acceptor.on_frame(OTHER_SOURCE, recorded.ask) != recorded.challenge
    assert acceptor.on_frame(OTHER_SOURCE, recorded.proof) is None
    assert acceptor.identity(OTHER_SOURCE) is None


def test_recorded_proof_is_refused_by_another_incarnation_of_the_acceptor() -> None:
    recorded = exchange(prover(), verifier())
    assert verifier().on_frame(SOURCE, recorded.proof) is None
    assert verifier(Identity(B.name, 99)).on_frame(SOURCE, recorded.proof) is None


def test_recorded_answers_do_not_authenticate_to_another_dialler() -> None:
    recorded = exchange(prover(), verifier())
    dialler = prover()
    dialler.ask()
    dialler.on_reply(recorded.challenge)
    dialler.on_reply(recorded.proved)
    assert not dialler.is_done


def test_reflected_frames_are_refused() -> None:
    """A stranger returns the frames of a node to the same node, in both roles."""
    node_dials, node_accepts = prover(A), verifier(A)
    challenge = node_accepts.on_frame(SOURCE, node_dials.ask())  # the stranger dials the node with the node's own ASK
    assert challenge is not None
    proof = node_dials.on_reply(challenge)
    assert proof is not None
    node_dials.on_reply(bytes((mutual_auth.PROVED,)) + proof[17:49])  # its own MAC as that of the acceptor
    assert not node_dials.is_done
    mac = proof[17:49]
    assert node_accepts.on_frame(OTHER_SOURCE, proof) is None
    assert mac != node_accepts.on_frame(SOURCE, proof)[1:]  # type: ignore[index]


@pytest.mark.parametrize("peer", [Identity("x@10.0.0.5", A.incarnation), Identity(A.name, A.incarnation + 1)])
def test_proof_is_bound_to_name_and_incarnation_of_the_dialler(peer: Identity) -> None:
    acceptor, dialler = verifier(), prover()
    challenge = acceptor.on_frame(SOURCE, dialler.ask())
    assert challenge is not None
    proof = dialler.on_reply(challenge)
    assert proof is not None
    assert acceptor.on_frame(SOURCE, proof[: -len(A.pack())] + peer.pack()) is None
    assert acceptor.identity(SOURCE) is None


@pytest.mark.parametrize("peer", [C, Identity(B.name, B.incarnation + 1)])
def test_proof_is_bound_to_name_and_incarnation_of_the_acceptor(peer: Identity) -> None:
    acceptor, dialler = verifier(), prover()
    challenge = acceptor.on_frame(SOURCE, dialler.ask())
    assert challenge is not None
    proof = dialler.on_reply(challenge[:17] + peer.pack())
    assert proof is not None
    assert acceptor.on_frame(SOURCE, proof) is None


def test_proof_with_a_changed_bit_is_refused() -> None:
    acceptor, dialler = verifier(), prover()
    challenge = acceptor.on_frame(SOURCE, dialler.ask())
    assert challenge is not None
    proof = dialler.on_reply(challenge)
    assert proof is not None
    for place in range(1, len(proof)):
        changed = bytearray(proof)
        changed[place] ^= 1
        assert acceptor.on_frame(SOURCE, bytes(changed)) is None
    assert acceptor.on_frame(SOURCE, proof) is not None


def test_every_prefix_of_a_frame_is_dropped() -> None:
    recorded = exchange(prover(), verifier())
    for frame in (recorded.ask, recorded.proof):
        assert [verifier().on_frame(SOURCE, frame[:end]) for end in range(len(frame))] == [None] * len(frame)
    for end in range(len(recorded.challenge)):
        dialler = prover()
        dialler.ask()
        assert dialler.on_reply(recorded.challenge[:end]) is None


def test_half_handshakes_are_not_remembered() -> None:
    acceptor = verifier()
    for number in range(1_000):
        assert acceptor.on_frame(number.to_bytes(5, "big"), prover().ask()) is not None
    assert len(acceptor._authenticated) == 0


def test_least_recently_used_connections_are_forgotten() -> None:
    acceptor = verifier()
    dialler = prover()
    exchange(dialler, acceptor)
    for number in range(AUTHENTICATED_MAX + 10):
        assert acceptor.identity(SOURCE) == A
        acceptor._remember(number.to_bytes(6, "big"), dialler.ask())
    assert acceptor.identity(SOURCE) == A
    assert len(acceptor._authenticated) == AUTHENTICATED_MAX


def test_challenge_after_the_first_is_ignored() -> None:
    acceptor, dialler = verifier(), prover()
    challenge = acceptor.on_frame(SOURCE, dialler.ask())
    assert challenge is not None
    assert dialler.on_reply(challenge) is not None
    assert dialler.on_reply(challenge) is None
