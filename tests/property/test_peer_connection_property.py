"""PeerConnections of two nodes: random programs against a model, and frames that no node would send.

The model for each pair of processes: messages arrive in order, a link sends at most one exit signal, a monitor fires
exactly once, and both sides agree on the end of the session.
"""

import random
from collections import Counter
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.native.scheduler_network import DATA_HEADER_BYTES, Recorder, SchedulerNetwork, start_echo
from zmqcluster import _core as core
from zmqcluster.exits import Kill, Killed, NoConnection, NoProcess

PROCESSES = 3  # on each node
SIZES_BYTES = (3_000, 150_000, 50, 400_000)  # the long ones are sent in parts
NODES = ("a", "b")
place = st.tuples(st.sampled_from(NODES), st.integers(0, PROCESSES - 1))
PROCESS_STEPS = ["send", "send", "send", "name", "alias", "link", "unlink", "monitor", "exit"]
NETWORK_STEPS = ["kill", "transfer", "turn", "block", "unblock", "cut"]
STEPS = st.lists(st.tuples(st.sampled_from(PROCESS_STEPS) | st.sampled_from(NETWORK_STEPS), place, place), max_size=80)


class Program:
    """Runs random steps, and records what must result from them."""

    def __init__(self) -> None:
        self.network = SchedulerNetwork(*NODES)
        self.connect()
        self.recorders = {
            (node, index): Recorder(self.network[node], name=f"p{index}")
            for node in NODES
            for index in range(PROCESSES)
        }
        self.aliases = {key: recorder.run(core.alias) for key, recorder in self.recorders.items()}
        self.dead: set[tuple[str, int]] = set()
        self.sent: Counter[tuple[Any, Any]] = Counter()
        self.monitors: dict[Any, tuple[Any, Any]] = {}
        self.cuts = 0
        self.count = 0
        for recorder in self.recorders.values():
            recorder.run(core.never_pause)

    def connect(self) -> None:
        """Begin a session. Node ``a`` defers each second long message, as if many bytes were queued."""
        self.network.connect(*NODES)
        self.network.connection(*NODES).encoded_bytes_max = 0

    def step(self, verb: str, one: tuple[str, int], other: tuple[str, int]) -> None:
        if verb in ("send", "name", "alias") and one not in self.dead:
            self.send(verb, one, other)
        elif verb in ("link", "unlink", "exit") and one not in self.dead and one != other:
            self.signal(verb, one, other)
        elif verb == "monitor" and one not in self.dead and one != other:
            self.monitors[self.recorders[one].run(core.monitor, self.recorders[other].pid)] = (one, other)
        elif verb == "kill":
            self.network[one[0]].exit(self.recorders[one].pid, self.recorders[one].pid, Kill())
            self.dead.add(one)
        else:
            self.change_network(verb, one[0])

    def send(self, verb: str, one: tuple[str, int], other: tuple[str, int]) -> None:
        if verb == "name" and other in self.dead and one[0] == other[0]:
            return
        pid, name = self.recorders[other].pid, (f"p{other[1]}", other[0])
        dest = {"send": pid, "name": name, "alias": self.aliases[other]}[verb]
        message = ("message", one, self.sent[one, other], bytes(SIZES_BYTES[self.count % 4]))
        self.recorders[one].run(core.send, dest, message)
        self.sent[one, other] += 1
        self.count += 1

    def signal(self, verb: str, one: tuple[str, int], other: tuple[str, int]) -> None:
        pid = self.recorders[other].pid
        if verb == "exit":
            self.network[one[0]].exit(self.recorders[one].pid, pid, ("asked", one))
        else:
            self.recorders[one].run(core.link if verb == "link" else core.unlink, pid)

    def change_network(self, verb: str, node: str) -> None:
        peer = "b" if node == "a" else "a"
        if verb == "cut":
            self.network.cut(*NODES)
            self.connect()
            self.cuts += 1
        elif verb == "block":
            self.network.block(node, peer)
        elif verb == "unblock":
            self.network.unblock(node, peer)
        elif verb == "transfer":
            self.network.transfer()
        elif verb == "turn":
            self.network.turn()

    def finish(self) -> None:
        for node in NODES:
            self.change_network("unblock", node)
        self.network.run()


@settings(max_examples=150)
@given(STEPS)
def test_random_program_then_messages_are_in_order_and_every_end_is_reported(steps: list[Any]) -> None:
    program = Program()
    for step in steps:
        program.step(*step)
    program.finish()
    for key, recorder in program.recorders.items():
        check_messages(program, key, recorder)
    check_monitors(program)
    if not program.cuts:
        for one, other in (NODES, NODES[::-1]):
            assert program.network.connection(one, other).unacked_count == 0
    for hooks in program.network.hooks.values():
        assert hooks.named("on_connection_broken") == hooks.named("on_undecodable") == []
    program.network.close()
    assert program.network.problems == []


def check_messages(program: Program, key: tuple[str, int], recorder: Recorder) -> None:
    for one in program.recorders:
        numbers = [message[2] for message in recorder.messages if type(message) is tuple and message[1] == one]
        assert numbers == sorted(set(numbers))
        complete = one[0] == key[0] or not program.cuts
        if complete and key not in program.dead:
            assert numbers == list(range(program.sent[one, key]))
    for message in recorder.messages:
        if type(message) is core.Exit and type(message.reason) is not tuple:
            assert type(message.reason) in (Killed, NoProcess, NoConnection)


def check_monitors(program: Program) -> None:
    fired: Counter[Any] = Counter()
    for recorder in program.recorders.values():
        fired.update(message.ref for message in recorder.messages if type(message) is core.Down)
    for ref, (one, other) in program.monitors.items():
        if one in program.dead:
            assert fired[ref] <= 1
        elif other in program.dead:
            assert fired[ref] == 1
        elif not program.cuts:
            assert fired[ref] == 0
        else:
            assert fired[ref] <= 1


BACKLOG_STEPS = st.tuples(st.integers(0, 1), st.sampled_from([10, 60_000, 120_000, 140_000, 600_000, "transfer"]))


@settings(max_examples=150)
@given(st.lists(BACKLOG_STEPS, min_size=8, max_size=40), st.booleans(), st.booleans())
def test_backlog_of_all_sizes_then_the_messages_of_each_sender_are_in_order(
    steps: list[tuple[int, Any]], is_pending: bool, defers: bool
) -> None:
    network = SchedulerNetwork(*NODES)
    senders, receiver, sent = [Recorder(network["a"]), Recorder(network["a"])], Recorder(network["b"]), []
    connection = network["a"].open_connection("b")
    if defers:
        connection.encoded_bytes_max = 0
    if not is_pending:
        network.connect(*NODES)
    for sender in senders:
        sender.run(core.never_pause)
    for number, (sender, size_bytes) in enumerate(steps):
        if size_bytes == "transfer":
            network.transfer()
        else:
            senders[sender].run(core.send, receiver.pid, (sender, number, bytes(size_bytes)))
            sent.append((sender, number))
    if is_pending:
        network.connect(*NODES)
    network.run()
    network.close()
    assert sorted((message[:2] for message in receiver.messages), key=lambda each: each[0]) == sorted(sent)


# --- frames that no node would send


def captured() -> tuple[SchedulerNetwork, list[bytes]]:
    """Return two nodes, and frames from a to b with envelopes of all kinds, which are not delivered yet."""
    network = SchedulerNetwork(*NODES)
    network.connect(*NODES)
    near, far = Recorder(network["a"]), Recorder(network["b"], name="box")
    server, local = start_echo(network["b"], name="echo"), start_echo(network["a"])
    alias = far.run(core.alias)
    ref = far.run(core.monitor, near.pid)
    far.run(core.link, near.pid)
    network["b"].call(local, "hold", None).close()
    network["b"].call(local, 1, None).close()
    network["b"].call(("nobody", "a"), 1, None).close()
    assert ref is not None
    network.turn()
    network.transfer()

    def burst() -> None:
        core.send(far.pid, {"key": [1, 2.5, (None, True)], "b": b"bytes"})
        core.send(("box", "b"), "text")
        core.send(alias, far.pid)
        core.link(far.pid)
        core.unlink(far.pid)
        core.demonitor(core.monitor(("box", "b")))
        network["a"].call(server, {"request": 1}, 5.0).close()
        network["a"].call(server, (1,), 5.0, "method", {"keyword": 1}).close()
        network["a"].cast(server, 1)
        network["a"].cast(server, (1,), "method", {"keyword": 1})

    near.run(burst)
    network["a"].exit(near.pid, far.pid, "asked")
    network["a"].exit(near.pid, near.pid, Kill())
    network.turn()
    frames, network.wires["a", "b"].frames = network.wires["a", "b"].frames, []
    return network, frames


def mutated(frame: bytes, dice: random.Random) -> bytes:
    """Change some bytes, mostly of the body, so that most headers stay valid."""
    changed = bytearray(frame)
    for _ in range(dice.choice((1, 1, 2, 5, 20))):
        if not changed:
            break
        low = DATA_HEADER_BYTES if dice.random() < 0.9 and len(changed) > DATA_HEADER_BYTES else 0
        at = dice.randrange(low, len(changed))
        action = dice.randrange(4)
        if action == 0:
            changed[at] = dice.getrandbits(8)
        elif action == 1:
            changed[at] ^= 1 << dice.randrange(8)
        elif action == 2:
            changed[at:at] = dice.randbytes(dice.randrange(1, 9))
        else:
            del changed[at : at + dice.randrange(1, 9)]
    return bytes(changed)


def renumbered(frame: bytes, network: SchedulerNetwork, sequence: int) -> bytes:
    connection = network.connection("b", "a")
    acked = connection.acked_bytes.to_bytes(8, "big") + connection.acked_count.to_bytes(8, "big")
    return (
        b"\x01" + connection.epoch.to_bytes(8, "big") + sequence.to_bytes(8, "big") + acked + frame[DATA_HEADER_BYTES:]
    )


def fuzz(seed: int, rounds: int) -> SchedulerNetwork:
    """Deliver mutated frames. None of them may raise, crash, or stop the receiver."""
    dice = random.Random(seed)
    network, frames = captured()
    alive = Recorder(network["b"])
    sequence = 1 if network.connection("b", "a").received_bytes else 0
    for number in range(rounds):
        if network.hooks["b"].named("on_connection_broken"):
            network.hooks["b"].calls.clear()
            network.cut(*NODES)
            network.connect(*NODES)
            sequence = 0
        sequence += 1
        frame = mutated(dice.choice(frames), dice)
        network.deliver("a", "b", [frame if dice.random() < 0.05 else renumbered(frame, network, sequence)])
        if frame and number % 10 == 0:
            network.turn()
    network.turn()
    network["b"].deliver(alive.pid, "still here")
    network.turn()
    if network["b"].is_alive(alive.pid):
        assert alive.messages[-1] == "still here"
    return network


@settings(max_examples=40)
@given(st.integers(0, 2**32))
def test_mutated_frames_then_no_error_and_the_receiver_continues(seed: int) -> None:
    network = fuzz(seed, 60)
    network.close()
    assert network.problems == []


@settings(max_examples=100)
@given(st.lists(st.binary(max_size=60), max_size=8))
def test_random_bytes_then_no_error(frames: list[bytes]) -> None:
    network = SchedulerNetwork(*NODES)
    network.connect(*NODES)
    network.deliver("a", "b", frames)
    network.deliver("a", "b", [b"\x01" + frame for frame in frames])
    connection = network.connection("b", "a")
    network.deliver("a", "b", [b"\x01" + connection.epoch.to_bytes(8, "big") + frame for frame in frames])
    network.close()
    assert network.problems == []
