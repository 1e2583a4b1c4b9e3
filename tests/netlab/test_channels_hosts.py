"""The chat of Django Channels on two hosts, with the settings of the manual."""

import os
import subprocess
import sys
from contextlib import ExitStack

from tests.support.cookie import COOKIE
from tests.support.netlab import Lab
from tests.support.node_process import ROOT
from tests.support.web.channels_project import SEVERAL_HOSTS, write_project

USER = """
from websockets.sync.client import connect
with connect("ws://127.0.0.1:8000/async/lobby", open_timeout=60) as chat:
    chat.recv(60)
    print("joined")
    chat.send(input())
    print(sorted([chat.recv(60), chat.recv(60)]))
"""


def test_users_of_two_hosts_hear_each_other():
    def start(host, *arguments):
        home = str(lab.run_dir / host)
        variables = {"HOME": home, "ZMQCLUSTER_RUN_DIR": home, "DJANGO_SETTINGS_MODULE": "settings"}
        process = subprocess.Popen(
            ["ip", "netns", "exec", lab[host].namespace, sys.executable, "-u", *arguments],
            env={"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "ZMQCLUSTER_COOKIE": COOKIE, **variables},
            cwd=home,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    with Lab(2) as lab, ExitStack() as stack:
        for host in "ab":
            write_project(lab.run_dir / host, SEVERAL_HOSTS)
            (lab.run_dir / host).chmod(0o700)
        for server in [start(host, "-m", "uvicorn", "chat:application") for host in "ab"]:
            assert any("Uvicorn running" in line for line in server.stdout)
        users = {host: start(host, "-c", USER) for host in "ab"}
        for user in users.values():
            assert user.stdout.readline() == "joined\n", user.stdout.read()
        for host, user in users.items():
            print(f"from {host}", file=user.stdin, flush=True)
        for user in users.values():
            assert user.stdout.read() == "['from a', 'from b']\n"
