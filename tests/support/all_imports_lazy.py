"""Runs tests as under ``-X lazy_imports=all``, with which pytest itself does not start.

    python -m tests.support.all_imports_lazy [pytest's arguments]

In this process, only the imports of the package are lazy. In the programs that the tests start, all imports are.
"""

import os
import sys

import pytest

# Together they take less than a minute of CPU time.
SAMPLE = (
    "tests/cluster/bus/test_bus_requests.py",
    "tests/cluster/bus/test_first_service.py",
    "tests/cluster/bus/test_groups_processes.py",
    "tests/cluster/bus/test_stored_queue_threads.py",
    "tests/cluster/commands/test_commands_on_a_bus.py",
    "tests/cluster/durable/test_durable_processes.py",
    "tests/cluster/durable/test_task_queue.py",
    "tests/cluster/nodes/test_remote_calls.py",
    "tests/cluster/runtime/test_lazy_imports.py",
    "tests/unit/durable/rows/test_table_bounds.py",
)

if __name__ == "__main__":
    os.environ["PYTHON_LAZY_IMPORTS"] = "all"
    sys.set_lazy_imports_filter(lambda importer, imported, names: str(importer).partition(".")[0] == "zmqcluster")
    sys.set_lazy_imports("all")
    sys.exit(pytest.main(sys.argv[1:] or list(SAMPLE)))
