"""A program that starts just after the run directory was removed still finds the programs that run."""

import os
import shutil
import socket
import time

import pytest

from tests.support.bus.scripts import output
from tests.support.platforms import needs_proc
from zmqcluster.network.discovery.node_entries import RESTORED_S, STAMP, has_hidden_programs
from zmqcluster.network.transport.run_directory import socket_path

pytestmark = [pytest.mark.cluster, needs_proc]

OWN, OTHER = "own@127.0.0.1", "other@127.0.0.1"


def test_script_reaches_a_subscriber_that_has_yet_to_restore_its_files(start, tmp_path):
    subscriber = start("""
    with zc.Bus("f") as bus, bus.subscribe("n", queue="q", on_lagged=print) as messages:
        print("ready")
        print(messages.get().value)
    """)
    script = start(f"""
    import shutil
    from zmqcluster import Bus
    shutil.rmtree({str(tmp_path / "run")!r}, ignore_errors=True)
    with Bus("f") as bus:
        bus.publish("n", 1)
    """)
    output(script)
    assert output(subscriber) == "1"


def test_program_is_hidden_until_it_has_restored_its_socket_and_its_entry(tmp_path):
    run_dir = tmp_path / "run"
    directories = [run_dir / "nodes"]
    directories[0].mkdir(parents=True)
    with socket.socket(socket.AF_UNIX) as first, socket.socket(socket.AF_UNIX) as second:
        first.bind(str(socket_path(run_dir, OTHER)))
        first.listen()
        assert not has_hidden_programs(directories, OWN)  # it only starts
        shutil.rmtree(run_dir)
        directories[0].mkdir(parents=True)
        assert has_hidden_programs(directories, OWN)
        assert not has_hidden_programs(directories, OTHER)
        second.bind(str(socket_path(run_dir, OTHER)))
        second.listen()
        assert has_hidden_programs(directories, OWN)
        (directories[0] / f"{OTHER}.json").touch()
        assert not has_hidden_programs(directories, OWN)
        socket_path(run_dir, OTHER).unlink()
        assert has_hidden_programs(directories, OWN)
        os.utime(run_dir / STAMP, (0, time.time() - RESTORED_S - 1))
        assert not has_hidden_programs(directories, OWN)


@pytest.mark.parametrize(("bound_in", "is_hidden"), [("shared", True), ("tmp", False)], ids=["service", "container"])
def test_only_the_directory_of_the_whole_host_counts(tmp_path, bound_in, is_hidden):
    """A service with its own /tmp is only in the shared directory. Another container only seems to be in our /tmp."""
    directories = [tmp_path / "tmp/nodes", tmp_path / "shared/nodes"]
    for directory in directories:
        directory.mkdir(parents=True)
    if is_hidden:
        (tmp_path / "tmp" / STAMP).touch()
        os.utime(tmp_path / "tmp" / STAMP, (0, time.time() - RESTORED_S - 1))
    path = socket_path(tmp_path / bound_in, OTHER)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        path.unlink()
        assert has_hidden_programs(directories, OWN) == is_hidden
