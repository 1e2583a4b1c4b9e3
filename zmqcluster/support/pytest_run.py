"""The run of pytest in this process or its parent, as the plugin reports it. Every run imports this file."""

import atexit
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple
lazy import json
lazy import shutil
lazy import tempfile

STORE_VARIABLE = "ZMQCLUSTER_STORE"
RUN_VARIABLE = "ZMQCLUSTER_PYTEST_RUN"  # a PytestRun as JSON, for the subprocesses of tests
RUN_DIR_VARIABLE = "ZMQCLUSTER_RUN_DIR"
RUN_DIR_PREFIX = "zmqcluster-pytest-"
CLUSTER_VARIABLE = "ZMQCLUSTER_PYTEST_CLUSTER"  # what the nodes of a run append to the name of their cluster


class PytestRun(NamedTuple):
    """What tells the program's store from that of a test. The paths are resolved.

    Attributes:
        project: pytest's root directory.
        temporary: the temporary directory.
        basetemp: the directory of ``tmp_path``, if the user has chosen one.
        store_variable: the value of ``STORE_VARIABLE`` before the first test or fixture ran.
    """

    project: str
    temporary: str
    basetemp: str | None
    store_variable: str | None


PYTEST_RUNS: list[PytestRun] = []  # a stack, because a test may run pytest


@contextmanager
def running_tests(run: PytestRun) -> Iterator[None]:
    """Make a run known to this process and to its subprocesses."""
    outer = os.environ.get(RUN_VARIABLE)
    os.environ[RUN_VARIABLE] = json.dumps(run)
    PYTEST_RUNS.append(run)
    try:
        yield
    finally:
        PYTEST_RUNS.pop()
        os.environ.pop(RUN_VARIABLE, None)
        if outer is not None:
            os.environ[RUN_VARIABLE] = outer


@contextmanager
def own_run_directory() -> Iterator[None]:
    """Keep this process and its subprocesses apart from the host's programs, unless the user has named a run directory.

    The directory of an outer run does not count, so each worker of pytest-xdist gets its own. The first node creates
    the directory. It is removed only at the exit, after the Buses that tests have left open.
    """
    outer = os.environ.get(RUN_DIR_VARIABLE)
    if outer and not os.path.basename(outer).startswith(RUN_DIR_PREFIX):
        yield
        return
    parent = "/tmp" if os.access("/tmp", os.W_OK) else tempfile.gettempdir()  # $TMPDIR may be too long for sockets
    directory = os.path.join(parent, RUN_DIR_PREFIX + os.urandom(6).hex())
    atexit.register(_remove_run_directory, directory, os.getpid())
    os.environ[RUN_DIR_VARIABLE] = directory
    try:
        yield
    finally:
        os.environ.pop(RUN_DIR_VARIABLE, None)
        if outer is not None:
            os.environ[RUN_DIR_VARIABLE] = outer


@contextmanager
def own_cluster() -> Iterator[None]:
    """Keep a run that has its own run directory apart from the nodes that the program's settings reach over TCP.

    Those settings cannot be known yet: the program may load a .env file, or pass a cookie and a topology in its code.
    """
    directory = os.path.basename(os.environ.get(RUN_DIR_VARIABLE, ""))
    outer = os.environ.get(CLUSTER_VARIABLE)
    if directory.startswith(RUN_DIR_PREFIX):
        os.environ[CLUSTER_VARIABLE] = directory.removeprefix("zmqcluster")
    try:
        yield
    finally:
        os.environ.pop(CLUSTER_VARIABLE, None)
        if outer is not None:
            os.environ[CLUSTER_VARIABLE] = outer


def cluster_in_run(cluster: str) -> str:
    """Return the name that a cluster has in the current run, if any. A command may have read that name from a node."""
    suffix = os.environ.get(CLUSTER_VARIABLE, "")
    return cluster.removesuffix(suffix) + suffix


def _remove_run_directory(directory: str, owner_pid: int) -> None:
    if os.getpid() == owner_pid:  # a forked child inherits the exit hooks
        shutil.rmtree(directory, ignore_errors=True)


def inherited_run() -> PytestRun | None:
    """Return the run of the test that has started this process, or that runs in it."""
    if not os.environ.get(RUN_VARIABLE):
        return None
    return PytestRun(*json.loads(os.environ[RUN_VARIABLE]))
