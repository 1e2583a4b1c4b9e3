"""Record and spec of a supervised child: compiled, and in plain Python."""

from typing import Any

import pytest

from tests import reference
from zmqcluster.cluster.supervisor.protocol import records as compiled
from zmqcluster.cluster.supervisor.protocol.child_record import ChildRecord, ReplicatedChildSpec
from zmqcluster.errors import DecodeError, EncodeError
from zmqcluster.ids import Pid
from zmqcluster.native import codec

PID = Pid("a@host", 1, 2)
SPEC = ("tests:Worker", ("DON-7", [1, 2.5]), {"limit": None}, "donor", "transient", 1_000, 5, 60_000)
ROW = ("x", 1, 0, 1 << 40, PID, 7, "running", PID)


def message_bytes(*parts: object) -> bytes:
    """Return the bytes of a message with these parts, whatever their types: those of a tuple, with another code."""
    encoded = bytearray(codec.encode(parts))
    encoded[2 if encoded[0] == 0xC7 else 5] = 11
    return bytes(encoded)


def test_record_when_sent_then_it_has_the_bytes_of_its_fields_and_arrives_equal() -> None:
    child = ChildRecord(*ROW, ReplicatedChildSpec(*SPEC))
    encoded = codec.encode(child)

    assert encoded == reference.encode(child)
    assert codec.decode(encoded) == reference.decode(encoded) == child
    assert codec.encode(codec.decode(encoded)) == encoded
    assert message_bytes("children.child", *ROW, None) == codec.encode(ChildRecord(*ROW, None))


@pytest.mark.parametrize("implementation", [compiled, reference])
def test_fields_when_read_or_replaced_then_they_are_what_was_given(implementation: Any) -> None:
    spec = implementation.ReplicatedChildSpec(*SPEC)
    assert tuple(getattr(spec, name) for name in spec.__match_args__) == SPEC
    assert spec.start_arguments() == SPEC[:4]
    assert spec.__replace__(restart="temporary").restart == "temporary"
    record = implementation.ChildRecord(*ROW, None)
    assert tuple(getattr(record, name) for name in record.__match_args__) == (*ROW, None)
    assert [record.__replace__(ended=ended).has_ended for ended in (0, 1)] == [False, True]
    assert record.__replace__(ended=0) == record != record.__replace__(ended=1)


@pytest.mark.parametrize("state", [compiled.STARTING, "running", compiled.WAITING, compiled.FAILED])
@pytest.mark.parametrize("generation", [compiled.FIRST_GENERATION, 3 << compiled.SINCE_BITS | 2, 1 << 41])
def test_record_when_it_changes_then_as_in_plain_python(state: str, generation: int) -> None:
    other = Pid("b@host", 3, 4)
    found = []
    for implementation in (compiled, reference):
        spec = implementation.ReplicatedChildSpec(*SPEC)
        record = implementation.ChildRecord("x", 9, 4, generation, PID, 7, state, PID, spec)
        derived = [
            implementation.ChildRecord.first("x", spec, other, None, 20),
            implementation.ChildRecord.first("x", spec, other, record, 5),
            record.next_version("running", other),
            record.taken_over(other),
            record.taken_over(other, "running", other),
            record.given_to(other, 3),
            record.taken_over(other).taken_back(record),
            record.as_ended("terminated", other, 3),
            record.with_end(9),
        ]
        names = (*record.__match_args__[:-1], "has_ended", "is_active", "since", "rank")
        found.append([[each.checksum(), *(getattr(each, name) for name in names)] for each in derived])
        assert [each.spec for each in derived] == [spec] * 7 + [None, spec]
    assert found[0] == found[1]


@pytest.mark.parametrize("implementation", [compiled, reference])
def test_spec_when_an_argument_cannot_be_sent_then_the_error_has_the_path(implementation: Any) -> None:
    with pytest.raises(EncodeError, match=r"\[1\]"):
        implementation.ReplicatedChildSpec("tests:Worker", (1, object()))


@pytest.mark.parametrize(
    ("field", "wrong"),
    [(0, 5), (1, "1"), (1, 1 << 63), (2, None), (4, 5), (5, 1.5), (6, 5), (7, 5), (8, 5)],
)
def test_record_when_a_field_has_a_wrong_type_then_decode_error(field: int, wrong: object) -> None:
    fields = [*ROW, None]
    fields[field] = wrong
    with pytest.raises(DecodeError):
        codec.decode(message_bytes("children.child", *fields))


def test_spec_when_it_is_cut_off_then_decode_error_as_for_every_message() -> None:
    encoded = codec.encode(ReplicatedChildSpec(*SPEC))
    for end in range(len(encoded)):
        with pytest.raises(DecodeError):
            codec.decode(encoded[:end])


def test_spec_when_its_arguments_have_an_unknown_class_then_it_is_kept_and_passed_on() -> None:
    """Another node may have imported the class. This one cannot start the child."""
    encoded = codec.encode(ReplicatedChildSpec(*SPEC))
    foreign = encoded.replace(codec.encode("DON-7"), message_bytes("x"), 1)
    assert len(foreign) == len(encoded)

    spec = codec.decode(foreign)

    assert codec.encode(spec) == foreign
    assert isinstance(spec, ReplicatedChildSpec)
    assert (spec.server, spec.name) == ("tests:Worker", "donor")
    with pytest.raises(DecodeError):
        spec.start_arguments()
