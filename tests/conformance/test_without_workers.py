"""A node without durable workers answers the requests of nodes with workers, and does not import their code for it."""

import subprocess
import sys

from zmqcluster.runtime.remote import exported_functions
from zmqcluster.runtime.remote.exported_functions import WITHOUT_WORKERS
from zmqcluster.stores.index_store import IndexRange
from zmqcluster.support.lazy_imports import import_all, is_durable

ASKED_ONLY_OF_HOSTS = {"zmqcluster.workers:work_if_stopping"}

PROGRAM = """
import zmqcluster as zc
from zmqcluster.support.lazy_imports import import_all, uses_durable

RANGE = {index_range}
ARGUMENTS = {{
    "indexes:count": (RANGE,),
    "indexes:declared": ("orders",),
    "indexes:read": (RANGE,),
    "indexes:rewrite": ("orders", ["17"], []),
    "jobs:page": ("orders", (), None),
    "letters:pause_inbox": ("orders", "17"),
    "workers:announce_forget": ("orders", "17"),
    "workers:call_job": ("orders", "17", "job", "method", ()),
    "workers:logs_of": ("orders",),
    "workers:presence": ([("orders", "17"), ("orders", "18")],),
    "workers:runs_limit": ("api",),
    "workers:start_for_call": ("orders", "17", 1.0),
    "workers:start_for_client": ("orders", "17"),
}}

async def answers():
    here = zc.node().name
    return {{name: await zc.erpc.call(here, "zmqcluster." + name, *given) for name, given in ARGUMENTS.items()}}

async def main():
    without_import = await answers()
    assert not uses_durable()
    import_all()
    assert without_import == await answers()
    print(len(without_import))

zc.run(main)
"""


def test_answers_need_no_import_and_are_those_of_the_real_functions() -> None:
    program = PROGRAM.format(index_range=("orders",) * len(IndexRange._fields))
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
    assert int(ended.stdout) == len(WITHOUT_WORKERS)


def test_each_exported_function_of_durable_workers_has_an_answer() -> None:
    import_all()
    exported = exported_functions._exported
    names = {name for name, function in exported.items() if is_durable(function.__module__)}
    assert names - ASKED_ONLY_OF_HOSTS == WITHOUT_WORKERS.keys()
