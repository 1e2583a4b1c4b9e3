"""``bench`` with its two ends on two hosts."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack

from tests.support.cookie import COOKIE
from tests.support.netlab import Lab
from tests.support.node_process import ROOT
from tests.support.postgres_server import new_database, sql

QUICK = (sys.executable, "-m", "tests.support.command_line.quick_bench", "bench")


def test_each_workload_crosses_the_network_and_both_ends_exit() -> None:
    url = new_database()  # on a Unix socket, which both hosts reach
    with Lab(2) as lab, ExitStack() as stack:

        def start(host: str, *arguments: str) -> subprocess.Popen[str]:
            environment = {**os.environ, "ZMQCLUSTER_COOKIE": COOKIE, "ZMQCLUSTER_RUN_DIR": str(lab.run_dir)}
            command = [*lab[host].prefix, *QUICK, *arguments, "--store", url]
            process = subprocess.Popen(command, env=environment, cwd=ROOT, stdout=subprocess.PIPE, text=True)
            stack.enter_context(process)
            stack.callback(process.terminate)
            return process

        receiving = start("b", "--connect", lab["a"].address)
        workloads = ("publish", "request", "stream", "queue")
        sending = start("a", *workloads, "--subscribers=2", "--callers=3", "--json", "--listen", lab["a"].address)
        output, _ = sending.communicate()
        assert (sending.returncode, receiving.wait()) == (0, 0)
    results = json.loads(output)["results"]
    assert [(each["workload"], "pyzmq" in each) for each in results] == [(each, each != "queue") for each in workloads]
    assert all(each["zmqcluster"]["messages_count"] > 0 for each in results)
    assert sql(url, "SELECT nspname FROM pg_namespace WHERE nspname LIKE 'zmq%'") == []
