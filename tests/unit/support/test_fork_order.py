"""The order in which a fork takes its locks, and the rule that one module has all hooks."""

import subprocess
import sys
from pathlib import Path

import zmqcluster

PROGRAM = """
import os
from contextlib import contextmanager
from functools import partial
from zmqcluster.support import forks

events = []

@contextmanager
def guard(stage):
    if stage is forks.ForkStage.SQLITE:
        raise OSError("planted")
    events.append(+stage)
    yield
    events.append(-stage)

for stage in reversed(forks.ForkStage):
    forks.guard_forks(stage, partial(guard, stage))

class Arbiter:
    def __init__(self, name):
        self.name = name
        forks.reset_in_child(self.reset)

    def reset(self):
        forks.call_in_gunicorn_worker(lambda: events.append("after"))
        events.append(self.name)

    def spawn_worker(self):
        return os.fork()

Arbiter("collected")
arbiter = Arbiter("object")
forks.reset_in_child(lambda: events.append("module"))
forks.on_fork(lambda: events.append("node"))
forks.precede_other_hooks()
if arbiter.spawn_worker():
    os.wait()
forks.check_fork()
print(*events, flush=True)
"""


def test_guards_run_once_in_the_written_order_even_if_one_fails():
    result = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    guards = "1 3 4 5 6 7 -7 -6 -5 -4 -3 -1"
    assert result.stdout.splitlines() == [f"{guards} node object module after", guards]
    assert "planted" in result.stderr


def test_only_one_module_registers_hooks():
    package = Path(zmqcluster.__file__).parent
    sources = [path for path in package.rglob("*") if path.suffix in (".py", ".pyx", ".pxi")]
    registering = [path for path in sources if "register_at_fork(" in path.read_text(encoding="utf-8")]
    assert registering == [package / "support" / "forks.py"]
