"""``in_child`` of docs/workers/jobs.md, with a function that leaks or exits, and a node that stops or dies."""

import contextlib
import os
import re
import signal
import subprocess
import sys
import textwrap

import pytest

from tests.support.readme import manual

pytestmark = pytest.mark.cluster

LEAKS = """
    def work():
        threading.Thread(target=threading.Event().wait).start()
        subprocess.Popen(["sleep", "600"])
        print("printed")
        return "returned"
"""
GETS_SIGNALS = """
    def work():
        os.killpg(os.getpgid(os.getppid()), signal.SIGINT)  # as a terminal does
        os.kill(os.getpid(), signal.SIGTERM)  # as systemd does, by default
        print("printed")
        return "returned"
"""
LOSES_NODE = """
    def work():
        print("printed")
        os.kill(os.getppid(), signal.SIGKILL)
        threading.Event().wait()
"""
EXITS = """
    def work():
        sys.exit(3)
"""
MAIN = """
if __name__ == "__main__":
    signal.signal(signal.SIGINT, lambda *_: None)
    try:
        print(asyncio.run(in_child(work)))
    except RuntimeError:
        print("failed")
"""


@pytest.mark.parametrize(
    ("work", "words"),
    [(LEAKS, "printed returned"), (GETS_SIGNALS, "printed returned"), (LOSES_NODE, "printed"), (EXITS, "failed")],
    ids=["leaks", "gets signals", "loses its node", "exits"],
)
def test_the_function_runs_and_leaves_no_process(work, words, tmp_path):
    guide = manual("workers/jobs.md#cpu-bound-work-and-child-processes")
    (recipe,) = re.findall(r"```python pytest\n(.*?)def count_primes", guide, re.DOTALL)
    recipe = re.sub(r"import (pytest|zmqcluster).*", "", recipe)  # they only slow the children's start
    program = tmp_path / "program.py"
    program.write_text("import subprocess\n" + recipe + textwrap.dedent(work) + MAIN)
    command = [sys.executable, str(program)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, process_group=0) as ran:
        try:
            output, _ = ran.communicate(timeout=30)  # until the last process that has the pipe has ended
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(ran.pid, signal.SIGKILL)
    assert output.split() == words.split()
