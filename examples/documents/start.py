"""Run all programs, until Ctrl-C or SIGTERM. The arguments are for uvicorn."""

import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

PROGRAMS = [["uvicorn", "front:app", *sys.argv[1:]], ["worker"], ["worker"], ["worker"], ["audit"]]

for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
    signal.signal(number, signal.default_int_handler)
with suppress(KeyboardInterrupt), ExitStack() as children:
    for program in PROGRAMS:
        child = subprocess.Popen([sys.executable, "-m", *program], cwd=Path(__file__).parent, process_group=0)
        children.callback(child.wait)
        children.callback(child.terminate)
    signal.pause()
