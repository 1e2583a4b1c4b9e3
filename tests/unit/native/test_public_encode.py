"""The bytes of ``zc.encode`` outlast changes of their classes, and change no fingerprint."""

from dataclasses import dataclass

import zmqcluster as zc
from tests.support.program_releases import release as release
from zmqcluster import core
from zmqcluster.durable.jobs.fingerprints import full_fingerprint
from zmqcluster.durable.once.call_fingerprints import hashes_of

TRANSFER = """
@zc.message
@dataclass(frozen=True)
class Transfer:
    {}: str
    {}: str
"""


def test_reordered_fields_keep_their_values(release):
    saved = zc.encode([release(TRANSFER.format("payer", "payee")).Transfer("ada", "bob")])
    reordered = release(TRANSFER.format("payee", "payer"))
    assert zc.decode(saved) == [reordered.Transfer(payer="ada", payee="bob")]


def test_bytes_without_names_are_read_by_position(release):
    transfer = release(TRANSFER.format("payer", "payee")).Transfer("ada", "bob")
    assert b"payer" not in core.encode(transfer)
    assert zc.decode(core.encode(transfer)) == transfer


def test_class_that_encodes_its_parts_keeps_its_fingerprints():
    @zc.message
    @dataclass(frozen=True)
    class Coin:
        cents: int

    class Sealed:
        encoder = None

    class Bank(zc.GenServer):
        @zc.call
        def put(self, value): ...

    zc.message(Sealed, encode=lambda _: Sealed.encoder(Coin(5)), decode=lambda _: Sealed())
    found = set()
    for Sealed.encoder in (core.encode, zc.encode):
        found.add((full_fingerprint((Sealed(),)), hashes_of(Bank, "put", (Sealed(),), {})))
    assert len(found) == 1
