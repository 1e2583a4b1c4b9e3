"""Large frames between real programs arrive whole, whatever happens to their publisher and its other readers."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest

from zmqcluster.network.transport.shared_memory.segments import IS_SUPPORTED

pytestmark = pytest.mark.skipif(not IS_SUPPORTED, reason="needs Linux")

# Evaluates each line of its input.
PROGRAM = """
import ctypes, os, random, resource, signal, sys, zlib, zmqcluster as zc
signal.alarm(100)

def publish(*numbers, **options):
    for number in numbers:
        content = random.Random(number).randbytes(1100) * 1000
        bus.publish("frames", (number, zlib.crc32(content), content), **options)

def subscribe(**options):
    global messages
    messages = bus.subscribe("frames", **options).__enter__()

def read(count):
    frames = [messages.get().value for _ in range(count)]
    assert all(zlib.crc32(content) == checksum for _, checksum, content in frames)
    return [frame[0] for frame in frames]

def segments():
    return open("/proc/self/maps").read().count("memfd:zmqcluster")

def shared_mib():
    paths = [each for each in os.scandir("/proc/self/fd") if "memfd:zmqcluster" in os.path.realpath(each)]
    return sum(os.stat(each).st_blocks for each in paths) // 2048

def fork(action):
    if os.fork() == 0:
        assert segments() == 0
        assert not any("memfd:" in os.path.realpath(each) for each in os.scandir("/proc/self/fd"))
        action()
        sys.exit()
    return os.wait()[1]

with zc.Bus("camera") as bus:
    for line in sys.stdin:
        print(eval(line))
"""


class Program(subprocess.Popen[str]):
    def tell(self, expression: str) -> None:
        print(expression, file=self.stdin, flush=True)

    def ask(self, expression: str) -> str:
        assert self.stdout is not None
        self.tell(expression)
        return str(self.stdout.readline().strip())

    def expect(self, *numbers: int) -> None:
        assert self.ask(f"read({len(numbers)})") == str(list(numbers))


Start = Callable[..., Program]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("ZMQCLUSTER_", "XDG_"))}
    environment.update(HOME=str(tmp_path), ZMQCLUSTER_RUN_DIR=str(tmp_path / "run"))

    def start(first: str, prefix: Sequence[str] = ()) -> Program:
        command = [*prefix, sys.executable, "-u", "-c", PROGRAM]
        program = Program(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        stack.enter_context(program)
        stack.callback(program.kill)
        assert program.ask(first) == "None"
        return program

    with ExitStack() as stack:
        yield start


def start_publisher(start: Start, *readers: Program, prefix: Sequence[str] = ()) -> Program:
    publisher = start("publish(0)", prefix)
    for reader in readers:
        reader.expect(0)
    return publisher


def test_blocked_stopped_and_killed_readers_change_no_frame(start: Start) -> None:
    quick, blocked, stopped, killed = readers = [start("subscribe()") for _ in range(4)]
    publisher = start_publisher(start, *readers)
    assert [reader.ask("segments()") for reader in readers] == ["1"] * 4
    stopped.send_signal(signal.SIGSTOP)
    for number in range(1, 16):
        publisher.ask(f"publish({number})")
        quick.expect(number)
        if number == 5:
            killed.kill()
    stopped.send_signal(signal.SIGCONT)
    stopped.expect(*range(1, 16))
    publisher.communicate()
    blocked.expect(*range(1, 16))


def test_frames_outlive_their_publisher(start: Start) -> None:
    quick, late = readers = [start("subscribe()") for _ in range(2)]
    publisher = start_publisher(start, *readers)
    publisher.communicate("publish(1, 2, 3)\n")
    for reader in readers:
        reader.expect(1, 2, 3)
    publisher = start_publisher(start, *readers)
    late.ask("globals().update(first=messages) or subscribe()")
    publisher.tell("publish(*range(1, 40))")
    late.expect(1, 2, 3)
    quick.expect(1, 2, 3)
    publisher.kill()
    publisher.wait()
    late.ask("globals().update(messages=first)")
    late.expect(1, 2, 3)


def test_forks_of_both_ends_change_no_frame(start: Start) -> None:
    quick, blocked = readers = [start("subscribe()") for _ in range(2)]
    publisher = start_publisher(start, *readers)
    publisher.ask("publish(1, 2)")
    quick.expect(1, 2)
    assert blocked.ask("fork(lambda: None)") == "0"
    assert publisher.ask("fork(lambda: publish(3, 4))") == "0"
    publisher.ask("publish(5, 6, 7)")
    assert blocked.ask("sorted(read(7))") == str(list(range(1, 8)))


def test_latest_queues_retained_and_own_subscriptions(start: Start) -> None:
    readers = [start("subscribe(latest=True)"), start("subscribe(queue='q')")]
    publisher = start_publisher(start, *readers)
    publisher.ask("subscribe()")
    for number in (1, 2, 3):
        publisher.ask(f"publish({number}, retain={number == 3})")
        for reader in readers:
            reader.expect(number)
    publisher.expect(1, 2, 3)
    start("subscribe()").expect(3)


def test_locked_memory_and_core_dumps_do_not_fill_a_segment(start: Start) -> None:
    reader = start("subscribe()")
    if os.geteuid() != 0 or reader.ask("ctypes.CDLL(None).mlockall(2)") != "0":  # MCL_FUTURE
        pytest.skip("needs locked memory")
    start_publisher(start, reader)
    if reader.ask("segments()") == "0":
        pytest.skip("needs more locked memory")
    assert int(reader.ask("shared_mib()")) < 16
    mapping = Path(f"/proc/{reader.pid}/smaps").read_text().partition("memfd:zmqcluster")[2]
    assert "dd" in mapping.partition("VmFlags:")[2].splitlines()[0].split()


def test_a_limited_address_space_is_left_to_the_program(start: Start) -> None:
    limited = start("resource.setrlimit(resource.RLIMIT_AS, (2**46, 2**46)) or subscribe()")
    other = start_publisher(start, limited)
    other.ask("subscribe()")
    limited.ask("publish(1)")
    other.expect(1)
    assert limited.ask("segments()") == "0"


NAMESPACES = ("unshare", "--map-root-user", "--mount")
FILL = 'mount -t tmpfs -o size=4k none /dev/shm && head -c 4096 /dev/zero > /dev/shm/full && exec "$0" "$@"'


@pytest.mark.parametrize(
    ("prefix", "segments"),
    [
        pytest.param(("env", "ZMQCLUSTER_SHARED_MEMORY=false"), "0", id="switched off"),
        pytest.param(("env", "ZMQCLUSTER_DIRECT_IPC=true"), "1", id="direct"),
        pytest.param((*NAMESPACES, "sh", "-c", FILL), "1", id="full shm"),
        pytest.param((*NAMESPACES, "--pid", "--kill-child", "--mount-proc"), "0", id="container"),
    ],
)
def test_surroundings_of_the_publisher(start: Start, prefix: Sequence[str], segments: str) -> None:
    if subprocess.run(["env", *prefix, "true"], check=False).returncode:
        pytest.skip("needs namespaces")
    reader = start("subscribe()")
    start_publisher(start, reader, prefix=prefix).ask("publish(1, 2, 3)")
    reader.expect(1, 2, 3)
    assert reader.ask("segments()") == segments
