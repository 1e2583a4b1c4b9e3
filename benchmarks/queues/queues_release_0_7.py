"""Baseline release_0_7: programs_ours.py on release 0.7.0, whose interpreter PYTHON_0_7 names.

That release has no ``enqueue_many``, so a loop of ``enqueue`` stands in for it.
"""

from __future__ import annotations

import os
from functools import partial

from benchmarks.queues.queues_ours import new_trial
from benchmarks.queues.trial import serve_trials

# It imports the package of that release, and only then makes this checkout's benchmarks importable.
RUN_MODULE = """
import runpy, sys, zmqcluster
sys.path.insert(0, "")
runpy.run_module(sys.argv.pop(1), run_name="__main__")
"""

if __name__ == "__main__":
    runner = (os.environ["PYTHON_0_7"], "-P", "-c", RUN_MODULE)
    serve_trials(partial(new_trial, runner=runner), bulk_job="enqueue")
