"""Long envelopes through shared memory: when a slot is reused, and when the socket takes over."""

import errno
import fcntl
import gc
import mmap
import os
import struct
import sys
from collections.abc import Iterator
from contextlib import closing
from random import Random

import numpy
import pytest

from tests.support.native.broadcast_ends import RecordingRoutes, RecordingSource, link_over
from tests.support.native.scheduler_network import DATA_HEADER_BYTES, Recorder, SchedulerNetwork, outcome, start_echo
from zmqcluster.bus.publisher import allocate_shared
from zmqcluster.core import Delivery, encode
from zmqcluster.errors import EncodeError
from zmqcluster.native.codec import decode, encode_noted, encode_payload, viewable
from zmqcluster.network.transport.shared_memory import sharing
from zmqcluster.network.transport.shared_memory.arena import SLOT_BYTES_MAX, SLOTS_MAX, Arena
from zmqcluster.network.transport.shared_memory.segments import IS_SUPPORTED, SEGMENT_BYTES, open_segment
from zmqcluster.network.transport.shared_memory.sharing import PROCESS, Sharing
from zmqcluster.support.constants import WINDOW_BYTES_MAX
from zmqcluster.support.system import memory
from zmqcluster.support.system.clocks import real_monotonic_s
from zmqcluster.support.system.memfd import create_memfd

pytestmark = pytest.mark.skipif(not IS_SUPPORTED, reason="needs Linux")

LONG_BYTES = 600_000


class SharingNetwork(SchedulerNetwork):
    def connect(self, one: str, other: str) -> None:
        super().connect(one, other)
        for here, there in ((one, other), (other, one)):
            self.connection(here, there).share_memory(Sharing(there, self.loop, is_local=True))

    def close(self) -> None:
        for one, other in list(self.wires):
            self.cut(one, other)
        super().close()

    def send(self, receiver: Recorder, *messages: object) -> None:
        for message in messages:
            self["a"].deliver(receiver.pid, message)
        self.turn()

    def run_counting(self) -> int:
        """Return the bytes that have crossed the wires."""
        size_bytes = 0
        while frames := [frame for wire in self.wires.values() for frame in wire.frames]:
            size_bytes += sum(map(len, frames))
            self.transfer()
            self.turn()
        return size_bytes

    def warmed_up(self, node: str) -> Recorder:
        receiver = Recorder(self[node])
        self.send(receiver, long(0))
        self.run()
        assert receiver.messages.pop() == long(0)
        return receiver


@pytest.fixture
def shared(monkeypatch: pytest.MonkeyPatch) -> Iterator[SharingNetwork]:
    monkeypatch.setattr(PROCESS, "__dict__", vars(sharing.ProcessMemory()))
    with closing(SharingNetwork("a", "b", "c")) as network:
        network.connect("a", "b")
        network.connect("a", "c")
        yield network
        assert network.problems == []
    assert PROCESS.arena is None


def long(seed: int) -> bytes:
    return Random(seed).randbytes(LONG_BYTES)


def used_bytes() -> int:
    assert PROCESS.arena is not None
    return os.fstat(PROCESS.arena.segment.fileno()).st_blocks * 512


def skip_unless_pages_are_freed() -> None:
    with open(create_memfd("probe"), "w+b", buffering=0) as file:
        file.write(bytes(mmap.PAGESIZE))
        with mmap.mmap(file.fileno(), 0) as mapping:
            mapping.madvise(mmap.MADV_REMOVE)
        if os.fstat(file.fileno()).st_blocks:
            pytest.skip("this system ignores MADV_REMOVE, as qemu-user does")


def test_long_messages_bypass_the_wire_in_order_and_are_counted(shared: SharingNetwork) -> None:
    receiver = Recorder(shared["b"])
    messages = [long(1), "short", long(2), long(3), "last"]
    shared.send(receiver, *messages)
    assert shared.run_counting() < LONG_BYTES
    shared.run()
    assert receiver.messages == messages
    sent, received = shared.connection("a", "b"), shared.connection("b", "a")
    assert sent.sent_count == sent.acked_count == received.received_count == len(messages)
    assert sent.sent_bytes == sent.acked_bytes > 3 * LONG_BYTES
    assert sent.buffered_bytes == received.unacked_count == 0


def test_calls_and_replies_bypass_the_wire(shared: SharingNetwork) -> None:
    call = shared["a"].call(start_echo(shared["b"]), long(1) * 4, None)
    shared.turn()
    assert shared.run_counting() < LONG_BYTES
    assert outcome(call) == long(1) * 4


def test_a_long_broadcast_bypasses_the_wire_with_its_stamp(shared: SharingNetwork) -> None:
    shared.warmed_up("b")
    routes = RecordingRoutes(shared["b"], "plant")
    RecordingSource(shared.connection("b", "a"))
    message = Delivery("image", encode_payload(long(1), allocate_shared), number=7, time_ns=8)
    link_over(shared.connection("a", "b")).send(encode(("plant", "image", None)), message, 0)
    del message  # it occupies the arena
    shared.turn()
    assert shared.run_counting() < LONG_BYTES
    (arrived,) = routes.take()
    assert (arrived.number, arrived.time_ns) == (7, 8)
    assert decode(arrived.payload) == long(1)


def test_the_window_bounds_what_a_silent_peer_holds(shared: SharingNetwork) -> None:
    receiver = shared.warmed_up("b")
    messages = [long(seed) for seed in range(20)]
    shared.send(receiver, *messages)
    assert used_bytes() < WINDOW_BYTES_MAX
    shared.run()
    assert receiver.messages == messages


def test_a_full_socket_delays_a_reference(shared: SharingNetwork) -> None:
    receiver = shared.warmed_up("b")
    shared.block("a", "b")
    shared.send(receiver, long(1), long(2))
    shared.unblock("a", "b")
    shared.run()
    assert receiver.messages == [long(1), long(2)]


def test_a_slot_is_not_reused_until_both_ends_have_lost_the_session(
    shared: SharingNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sharing, "IDLE_MS", 1)
    late, other = shared.warmed_up("b"), shared.warmed_up("c")
    shared.send(late, long(1))
    delayed = shared.wires.pop(("a", "b")).frames
    shared["a"].connection_down(shared.connection("a", "b"), "cut")
    shared.sleep(0.01)
    shared.send(other, long(2), long(3))
    shared.run()
    shared.deliver("a", "b", delayed)
    assert late.messages == [long(1)]
    shared.cut("a", "b")
    shared.sleep(0.01)
    skip_unless_pages_are_freed()
    assert used_bytes() == 0


def test_a_slot_is_kept_while_it_is_used_and_returned_after_an_idle_period(shared: SharingNetwork) -> None:
    skip_unless_pages_are_freed()
    period_s = sharing.IDLE_MS / 1000
    shared.warmed_up("b")
    shared.sleep(period_s / 2)
    for _ in range(3):
        assert allocate_shared(LONG_BYTES) is not None
        shared.sleep(period_s)
        assert used_bytes() > LONG_BYTES
    shared.sleep(period_s)
    assert used_bytes() == 0


def test_an_empty_arena_has_no_timer_until_the_next_long_message(
    shared: SharingNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    skip_unless_pages_are_freed()
    monkeypatch.setattr(sharing, "IDLE_MS", 1)
    receiver = shared.warmed_up("b")
    for seed in (1, 2):
        shared.send(receiver, long(seed))
        assert shared.run_counting() < LONG_BYTES
        while PROCESS._timer is not None:
            shared.sleep(0.01)
        assert used_bytes() == 0
        assert allocate_shared(LONG_BYTES) is None  # nothing would return that slot
    assert receiver.messages == [long(1), long(2)]


def test_a_borrowed_slot_outlasts_its_session(shared: SharingNetwork) -> None:
    shared.warmed_up("b")
    borrow = shared.connection("b", "a").sharing.borrow
    kept = borrow(0, LONG_BYTES)
    before = bytes(borrow(0, LONG_BYTES))  # the end of this second use must not free the slot
    shared.cut("a", "b")
    shared.send(shared.warmed_up("c"), long(1))
    shared.run()
    shared.cut("a", "c")
    assert bytes(kept) == before != bytes(LONG_BYTES)


def test_views_outlast_lost_and_renewed_sessions(shared: SharingNetwork) -> None:
    routes = RecordingRoutes(shared["b"], "plant")
    views = []
    for number in range(4):
        shared.warmed_up("b")
        RecordingSource(shared.connection("b", "a"))
        message = Delivery("image", encode_payload(numpy.full(LONG_BYTES, number, "u1"), allocate_shared))
        link_over(shared.connection("a", "b")).send(encode(("plant", "image", None)), message, 0)
        del message  # it occupies the arena
        shared.turn()
        assert shared.run_counting() < LONG_BYTES
        shared.run()
        views += [numpy.asarray(decode(viewable(each.payload))) for each in routes.take()]
        shared.cut("a", "b")
        shared.connect("a", "b")
    assert [(each.min(), each.max()) for each in views] == [(n, n) for n in range(4)]
    assert [each.flags.owndata for each in views] == [False, False, False, True], "the bound is for all sessions"


def test_a_view_of_an_own_message_does_not_keep_its_copy_in_a_slot(shared: SharingNetwork) -> None:
    """A message is encoded in private memory if no slot is free, and copied to one when it is sent."""
    routes = RecordingRoutes(shared["b"], "plant")
    shared.warmed_up("b")
    RecordingSource(shared.connection("b", "a"))
    link = link_over(shared.connection("a", "b"))
    views = []
    for number in range(SLOTS_MAX + 1):
        message = Delivery("image", encode_payload(numpy.full(LONG_BYTES, number, "u1"), lambda _: None))
        views.append(numpy.asarray(decode(viewable(message.payload))))
        link.send(encode(("plant", "image", None)), message, 0)
        shared.turn()
        assert shared.run_counting() < LONG_BYTES
        shared.run()
        assert len(routes.take()) == 1
    assert all(not each.flags.owndata and (each == number).all() for number, each in enumerate(views))


def test_no_python_code_runs_when_a_reader_drops_its_slots(shared: SharingNetwork) -> None:
    """Ctrl-C during the decoding would be raised in that finalizer, and Python would ignore it."""
    shared.warmed_up("b")
    borrower = shared.connection("b", "a").sharing
    kept = [borrower.borrow(0, LONG_BYTES) for _ in range(sharing.KEPT_MAX + 1)]
    shared.cut("a", "b")  # so the last slot also ends the segment
    assert not borrower.may_keep()
    called: list[str] = []
    tracer = sys.gettrace()
    sys.settrace(lambda frame, *_: called.append(frame.f_code.co_name))
    try:
        kept.clear()
    finally:
        sys.settrace(tracer)
    assert called == []
    assert borrower.may_keep()


@pytest.mark.parametrize(("module", "function"), [(memory, "create_memfd"), (os, "ftruncate"), (os, "readlink")])
def test_the_socket_takes_over_when_the_system_refuses(
    shared: SharingNetwork, monkeypatch: pytest.MonkeyPatch, module: object, function: str
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.ENOSPC, "refused")

    receiver = Recorder(shared["b"])
    with monkeypatch.context() as patch:
        patch.setattr(module, function, refuse)
        shared.send(receiver, long(1), long(2))
        assert shared.run_counting() > 2 * LONG_BYTES
    assert receiver.messages == [long(1), long(2)]


def test_the_socket_takes_over_when_the_system_has_no_pages(shared: SharingNetwork) -> None:
    receiver = shared.warmed_up("b")
    assert PROCESS.arena is not None
    with open(create_memfd("full"), "wb") as full:
        fcntl.fcntl(full, memory.F_ADD_SEALS, memory.F_SEAL_GROW)
        os.dup2(full.fileno(), PROCESS.arena.segment.fileno(), inheritable=False)
    shared.send(receiver, long(1) * 2)
    assert shared.run_counting() > 2 * LONG_BYTES
    assert receiver.messages == [long(1) * 2]


def test_no_python_code_runs_while_a_plain_value_is_encoded(
    shared: SharingNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would let other threads change the value, and free the string that is being written."""
    shared.warmed_up("b")
    monkeypatch.setattr("time.monotonic", real_monotonic_s)  # interpreted, like the clock of freezegun
    value = ["text" * LONG_BYTES] * 3
    called: list[str] = []
    thresholds = gc.get_threshold()
    tracer = sys.gettrace()
    callbacks = gc.callbacks[:]  # Hypothesis leaves one
    gc.collect()
    gc.set_threshold(1)
    gc.callbacks[:] = [lambda *_: value.append("")]  # within the encoder, this would cause an EncodeError
    sys.settrace(lambda frame, *_: called.append(frame.f_code.co_name))
    try:
        payload = encode_payload(value, allocate_shared)
    finally:
        sys.settrace(tracer)
        gc.callbacks[:] = callbacks
        gc.set_threshold(*thresholds)
    assert set(called) <= {"<lambda>"}
    assert used_bytes() > len(payload)
    assert bytes(payload).count(b"text") == 3 * LONG_BYTES


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\x00\xc0",
        b"\x02short",
        struct.pack(">BQII", 2, 0, 0, 0),
        struct.pack(">BQII", 2, 0, SEGMENT_BYTES - 1, 2),
        struct.pack(">BQIIB", 2, 0, 0, 10, 1),
    ],
)
def test_a_malformed_envelope_ends_the_session(shared: SharingNetwork, content: bytes) -> None:
    shared.send(shared.warmed_up("b"), "replaced")
    header = shared.wires["a", "b"].frames.pop()[:DATA_HEADER_BYTES]
    shared.deliver("a", "b", [header + struct.pack(">IB", 1 + len(content), 18) + content])
    assert len(shared.hooks["b"].named("on_connection_broken")) == 1


def test_only_the_offered_segment_of_this_user_is_opened(monkeypatch: pytest.MonkeyPatch) -> None:
    arena = Arena()
    fd = arena.segment.fileno()
    assert os.fstat(fd).st_mode & 0o777 == 0o400
    open_segment(os.getpid(), fd, arena.token)
    with pytest.raises(FileNotFoundError):
        open_segment(os.getpid(), fd, Arena().token)
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(PermissionError):
        open_segment(os.getpid(), fd, arena.token)


def test_slots_are_bounded_and_make_room_for_other_sizes() -> None:
    arena = Arena()
    slots = [arena.allocate(1) for _ in range(SLOTS_MAX + 1)]
    assert slots.index(None) == SLOTS_MAX
    slots.clear()
    assert arena.allocate(LONG_BYTES) is not None
    assert arena.allocate(SLOT_BYTES_MAX + 1) is None


def test_payloads_have_the_usual_bytes_wherever_they_grow() -> None:
    arena, random = Arena(), Random(1)
    sizes = [0, 240, 65_520, 131_060, 262_130, 524_280]
    values = [[random.randbytes(random.choice(sizes) + n % 16) for _ in range(n % 5)] for n in range(60)]
    payloads = [encode_payload(value, lambda size: random.choice([arena.allocate(size), None])) for value in values]
    with pytest.raises(EncodeError):
        encode_payload([long(1), object()], arena.allocate)
    assert [bytes(payload) for payload in payloads] == [encode_noted(value)[0] for value in values]
    assert [decode(payload) for payload in payloads] == values
    payloads.clear()
    arena.trim(keep_recent=False)
    skip_unless_pages_are_freed()
    assert os.fstat(arena.segment.fileno()).st_blocks == 0
