"""A child that a handler forks while the main thread is in ``bus.wait()``."""

import os
import signal
import subprocess
import sys
from pathlib import Path

PROGRAM = """
import os, signal, time, zmqcluster as zc

def until_main_thread_waits():
    while signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        time.sleep(0.01)

def wait_during(function):
    def handle(message):
        until_main_thread_waits()
        function()
        os.kill(os.getpid(), signal.SIGTERM)  # only ends the wait

    with zc.Bus(f"scope-{os.getpid()}") as bus:
        bus.on("go", handle)
        bus.publish("go", None)
        bus.wait()

def fork():
    pid = os.fork()
    if pid == 0:
        wait_during(lambda: None)
        print("waited", flush=True)
        signal.raise_signal(signal.SIGTERM)
        os._exit(0)
    print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))

signal.signal(signal.SIGINT, signal.default_int_handler)
wait_during(fork)
"""


def test_sigterm_ends_the_child_after_its_own_wait(tmp_path: Path) -> None:
    variables = os.environ | {"ZMQCLUSTER_RUN_DIR": str(tmp_path)}
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], env=variables, text=True, timeout=60)
    assert output.split() == ["waited", str(-signal.SIGTERM)]
