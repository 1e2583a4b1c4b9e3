"""Our threads get a sufficient stack where the default is small, as glibc reports it for the running thread."""

import json
import os
import platform
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.node_process import ROOT
from zmqcluster.support.system.threads import STACK_BYTES

pytestmark = pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc can show a thread's stack")

KIB, MIB = 1024, 1024 * 1024
PRELUDE = """
import ctypes, json, os, sys, threading

libc, attributes = ctypes.CDLL(None), ctypes.create_string_buffer(256)

def stack_bytes(thread=None):
    found, size = ctypes.create_string_buffer(256), ctypes.c_size_t()
    assert libc.pthread_getattr_np(ctypes.c_ulong(thread or threading.get_ident()), found) == 0
    libc.pthread_attr_getstacksize(found, ctypes.byref(size))
    return size.value

def stack_bytes_in(kind):
    sizes = []
    thread = kind(target=lambda: sizes.append(stack_bytes()))
    thread.start()
    thread.join()
    return sizes[0]
"""
AS_MUSL = """
libc.pthread_attr_init(attributes)
libc.pthread_attr_setstacksize(attributes, ctypes.c_size_t(128 * 1024))
assert libc.pthread_setattr_default_np(attributes) == 0

def confstr(name):
    raise OSError(22, "Invalid argument")

os.confstr = confstr
"""
THREADS = """
from zmqcluster.support.system.threads import Thread, ThreadExecutor

before = stack_bytes_in(threading.Thread)  # first, because glibc gives a thread the stack of one that has ended
with ThreadExecutor(1) as executor:
    sizes = [before, executor.submit(stack_bytes).result(), stack_bytes_in(Thread)]
print(json.dumps([*sizes, threading.stack_size()]))
"""
BUS = """
import zmqcluster as zc

with zc.Bus("stacks") as bus:
    bus.serve("stack", stack_bytes)
    sizes = {"handler": bus.request("stack", None)}
    sizes |= {each.name: stack_bytes(each.ident) for each in threading.enumerate()[1:]}
print(json.dumps(sizes))
"""
INTERRUPTED = """
import signal
from zmqcluster.support.system.threads import Thread

class Interrupted(threading.Thread):
    def start(self):
        signal.raise_signal(signal.SIGUSR1)
        super().start()

class Ours(Thread, Interrupted):
    pass

def wait_for_node(*_):
    node = threading.Thread(target=lambda: sizes.append(stack_bytes_in(Thread)))
    node.start()
    node.join(30)
    print(json.dumps(sizes))

sizes = []
signal.signal(signal.SIGUSR1, wait_for_node)
Ours().start()
"""
HEARTBEAT = """
from tests.unit.native.test_heartbeat import ThreadSockets

def stacks():
    '''The start and the size of each mapping that follows a guard page.'''
    rows = [line.split() for line in open("/proc/self/maps")]
    spans = [[int(each, 16) for each in row[0].split("-")] for row in rows]
    guards = {end for (start, end), row in zip(spans, rows) if row[1] == "---p" and end - start <= 64 * 1024}
    return {start: end - start for start, end in spans if start in guards}

sockets = ThreadSockets()
earlier = stacks()
sockets.thread.start()
print(json.dumps([size for start, size in stacks().items() if start not in earlier]))
sockets.close()
"""


def output_of(program: str, folder: Path, stack_limit_bytes: int = 4 * MIB) -> Any:
    limited = ["sh", "-c", f'ulimit -s {stack_limit_bytes // KIB} && exec "$@"', "sh"]
    environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": str(folder)}
    command = [*limited, sys.executable, "-c", PRELUDE + program]
    return json.loads(subprocess.check_output(command, cwd=ROOT, env=environment, timeout=60))


def test_small_default_is_raised(tmp_path: Path) -> None:
    assert output_of(AS_MUSL + THREADS, tmp_path) == [128 * KIB, STACK_BYTES, STACK_BYTES, STACK_BYTES]


@pytest.mark.parametrize("limit_bytes", [MIB, 4 * MIB])
def test_default_of_glibc_is_left_alone(limit_bytes: int, tmp_path: Path) -> None:
    assert output_of(THREADS, tmp_path, limit_bytes) == [limit_bytes, limit_bytes, limit_bytes, 0]


@pytest.mark.parametrize("chosen", [256 * KIB, 32 * MIB])
def test_size_that_the_program_has_chosen_stays(chosen: int, tmp_path: Path) -> None:
    assert output_of(f"{AS_MUSL}threading.stack_size({chosen}){THREADS}", tmp_path) == [chosen] * 4


def test_signal_handler_that_interrupts_a_start_can_wait_for_another_start(tmp_path: Path) -> None:
    assert output_of(AS_MUSL + INTERRUPTED, tmp_path) == [STACK_BYTES]


def test_every_thread_of_a_bus_has_a_sufficient_stack(tmp_path: Path) -> None:
    sizes = output_of(AS_MUSL + BUS, tmp_path)
    assert {"handler", "zmqcluster"} <= set(sizes)
    assert set(sizes.values()) == {STACK_BYTES}


@pytest.mark.skipif(not os.path.exists("/proc/self/maps"), reason="the stack is found in /proc")
def test_native_heartbeat_thread_has_a_sufficient_stack(tmp_path: Path) -> None:
    (size_bytes,) = output_of(AS_MUSL + HEARTBEAT, tmp_path)
    assert size_bytes >= 2 * MIB
