"""The notes through which a tool learns of programs and stores that it has never seen."""

import os
import time

import pytest

from zmqcluster.network.discovery import end_notes
from zmqcluster.network.discovery.end_notes import LEFT, crash_name, note_end, read_ends
from zmqcluster.network.discovery.store_notes import note_store, read_stores
from zmqcluster.network.node_identity import INCARNATION_RANDOM_BITS
from zmqcluster.network.protocol.session.handshake import Goodbye
from zmqcluster.network.transport.node_entry import NodeEntry
from zmqcluster.network.wire.control_messages import decode_control, encode_control


def program(label, pid, cluster="plant"):
    incarnation = time.time_ns() // 1_000_000 << INCARNATION_RANDOM_BITS
    return NodeEntry(f"{label}-client-{pid}-000000@h", incarnation, pid, (), True, bus_cluster=cluster, cluster=cluster)


def test_a_graceful_end_is_noted_only_after_a_failure_under_the_same_name(tmp_path):
    note_end(tmp_path, program("oven", 1), "")
    assert os.listdir(tmp_path) == []
    for label, pid, crash in [("oven", 2, "KeyError"), ("mixer", 3, ""), ("oven", 4, "")]:
        note_end(tmp_path, program(label, pid), crash)
    assert {each.node[:13]: each.cause for each in read_ends([tmp_path], "plant")} == {
        "oven-client-2": "KeyError",
        "oven-client-4": LEFT,
    }
    assert read_ends([tmp_path], "another") == []


def test_notes_are_bounded_and_graceful_ends_do_not_displace_a_failure(tmp_path, monkeypatch):
    monkeypatch.setattr(end_notes, "NOTES_MAX", 3)
    for pid in range(10):
        note_end(tmp_path, program("oven", pid), "" if pid else "KeyError")
    (tmp_path / "ends" / "not a note").touch()
    assert sorted(each.cause for each in read_ends([tmp_path], "plant")) == [LEFT, LEFT, "KeyError"]


@pytest.mark.parametrize(
    ("error_type", "name"),
    [(KeyError, "KeyError"), (type("a/ b", (OSError,), {}), "Exception"), (SystemExit, ""), (None, "")],
)
def test_only_an_error_is_a_crash(error_type, name):
    assert crash_name(error_type) == name


def test_a_goodbye_has_the_field_for_a_crash_only_after_one():
    assert decode_control(encode_control(Goodbye(7, "KeyError"))) == Goodbye(7, "KeyError")
    assert b"crash" not in encode_control(Goodbye(7))


def test_a_store_has_one_note_in_each_cluster_and_a_damaged_note_is_skipped(tmp_path):
    for cluster, identity in [("plant", "old"), ("plant", "new"), ("another", "third")]:
        note_store([tmp_path], cluster, identity, "/data/mail.db", "mailer@h")
    (tmp_path / "stores" / "damaged.json").write_text("[1]")
    assert [each.identity for each in read_stores([tmp_path], "plant")] == ["new"]
