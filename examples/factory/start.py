"""Run the whole factory, until Ctrl-C or SIGTERM."""

import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

PROGRAMS = ["settings.py settings", "sensor.py", "camera.py", "analyser.py", "grader.py", "grader.py"]
CONSUMERS = ["consumer.py one", "consumer.py two", "consumer.py three"]

for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
    signal.signal(number, signal.default_int_handler)
with suppress(KeyboardInterrupt), ExitStack() as children:
    for program in PROGRAMS + CONSUMERS:
        child = subprocess.Popen([sys.executable, *program.split()], cwd=Path(__file__).parent, process_group=0)
        children.callback(child.wait)
        children.callback(child.terminate)
    signal.pause()
