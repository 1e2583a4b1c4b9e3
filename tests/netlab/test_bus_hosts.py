"""Buses on two hosts: they meet by ``Multicast()`` alone or say why not, and ``topics`` reaches all of them."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.cookie import COOKIE
from tests.support.netlab import Lab
from tests.support.netlab.namespaces import run_command
from tests.support.node_process import ROOT
from tests.support.releases import NEW

MULTICAST = "name='worker', topologies=[zc.Multicast()]"
PROGRAM = """
import os, socket, sys, zmqcluster as zc
socket.gethostname = lambda: "localhost"  # on Debian, the name of a host resolves to loopback too
def say(text):
    os.write(1, f"{{text}}\\n".encode())
{setup}
with zc.Bus("site", {arguments}) as bus:
    bus.on("news", lambda message: say(message.value))
    bus.on("hello.*", lambda message: say(f"has met {{message.value}}."))
    bus.publish(f"hello.{{os.getpid()}}", os.getpid(), retain=True)
    say("ready")
    for line in sys.stdin:
        bus.publish("news", line.strip())
"""
SCRIPT = """
import socket, zmqcluster as zc
socket.gethostname = lambda: "localhost"
with zc.Bus("site", topologies=[zc.Multicast()]) as bus:
    bus.publish("news", "from a script")
"""
IMPATIENT = "from zmqcluster.runtime import topologies; topologies.WARNING_S = 0.5"


class Program:
    """A process, whose output and log are read together."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self.output = ""

    def expect(self, text: str) -> None:
        assert self.process.stdout is not None
        while text not in self.output:
            line = self.process.stdout.readline()
            assert line, f"it has ended without {text!r}"
            print(self.process.pid, line, end="")
            self.output += line

    def publish(self, text: str) -> None:
        print(text, file=self.process.stdin, flush=True)

    def finish(self) -> str:
        output, _ = self.process.communicate()
        assert self.process.returncode == 0, output
        return output


class Site:
    """Starts programs on the hosts a and b."""

    def __init__(self, lab: Lab, processes: ExitStack) -> None:
        self.lab = lab
        self._processes = processes
        for host in "ab":
            (lab.run_dir / host).mkdir(mode=0o700)
            self.cookie_file(host).touch(mode=0o600)
            self.cookie_file(host).write_text(COOKIE)

    def cookie_file(self, host: str) -> Path:
        return self.lab.run_dir / host / ".zmqcluster.cookie"

    def run(self, host: str, *arguments: str, python: str = NEW) -> Program:
        home = str(self.lab.run_dir / host)
        process = subprocess.Popen(
            ["ip", "netns", "exec", self.lab[host].namespace, python, *arguments],
            env={"PATH": os.environ["PATH"], "HOME": home, "ZMQCLUSTER_RUN_DIR": home},
            cwd=ROOT if python == NEW else home,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self._processes.enter_context(process)
        self._processes.callback(process.kill)
        return Program(process)

    def start(self, host: str, arguments: str = MULTICAST, *, setup: str = "", python: str = NEW) -> Program:
        return self.run(host, "-c", PROGRAM.format(arguments=arguments, setup=setup), python=python)

    def programs_in_topics(self, host: str) -> int:
        """Return how many programs ``topics`` shows. It must log no refusal, and get an answer from each."""
        output = self.run(host, "-m", "zmqcluster", "topics", "--interval", "0.1", "--timeout", "20").finish()
        assert "refuse" not in output
        summary, _ = json.JSONDecoder().raw_decode(output, output.index('{"findings"'))
        assert summary["silent"] == {}
        return len(summary["scopes"]["site"])

    def add_vpn(self, host: str) -> None:
        """Add an interface that has the default route, and leads nowhere."""
        self.lab[host].ip(
            "link add tun0 type veth peer name far",
            "addr add 10.99.0.2/24 dev tun0",
            "link set far up",
            "link set tun0 up",
            "route add default dev tun0",
        )


@pytest.fixture
def site() -> Iterator[Site]:
    with Lab(2) as lab, ExitStack() as processes:
        yield Site(lab, processes)


def expect_meeting(*programs: Program) -> None:
    for one in programs:
        for other in programs:
            one.expect(f"has met {other.process.pid}.")


def test_four_equal_workers_on_each_host_meet_and_hear_a_script(site: Site) -> None:
    workers = [site.start(host) for host in "abababab"]
    expect_meeting(*workers)
    assert site.programs_in_topics("a") == 8
    assert "may not have reached" not in site.run("a", "-c", SCRIPT).finish()
    for each in workers:
        each.expect("from a script")


def test_script_without_a_receiver_only_warns(site: Site) -> None:
    assert "may not have reached any node" in site.run("a", "-c", SCRIPT).finish()


@pytest.mark.parametrize("is_killed", [False, True], ids=["cut off", "killed"])
def test_close_names_a_receiver_that_was_lost_long_ago_unless_it_has_died(site: Site, is_killed: bool) -> None:
    """The publisher's neighbour on its own host says nothing about the other host."""
    long_ago = "from zmqcluster.runtime.broadcasts import stopping; stopping.PATIENCE_S = 0"
    publisher, receiver = site.start("a", setup=long_ago), site.start("b")
    expect_meeting(publisher, receiver)
    if is_killed:
        receiver.process.kill()
        publisher.expect("crashed")
    else:
        expect_meeting(publisher, site.start("a"))
        site.lab.cut("a", "b")
        publisher.expect("no sign of life")
    publisher.publish("too late")
    output, _ = publisher.process.communicate()
    assert ("NoConnectionError" in output) != is_killed, output


def test_workers_reconnect_after_a_reset_and_outlive_a_hub(site: Site) -> None:
    hub = site.start("a", "name='hub@10.77.0.1', topologies=[zc.Multicast()]")
    a, b = site.start("a"), site.start("b")
    expect_meeting(hub, a, b)
    hub.finish()
    site.lab.reset("a", "b")
    a.publish("still here")
    b.expect("still here")


def test_without_a_cookie_nothing_listens_and_the_warning_says_so(site: Site) -> None:
    site.cookie_file("a").unlink()
    site.start("a", setup=IMPATIENT).expect("without a cookie it searches only this host")
    assert run_command("ip", "netns", "exec", site.lab["a"].namespace, "ss", "-Hltn") == ""


def test_warning_beside_a_vpn_names_the_interface_with_which_hosts_meet(site: Site) -> None:
    site.add_vpn("b")
    advice = "the interface 10.99.0.2, and not 10.77.0.2: choose another as in Multicast(interface='10.77.0.2')"
    site.start("b", setup=IMPATIENT).expect(advice)
    not_alone = site.start("b", setup="from zmqcluster.network.discovery import multicast; multicast.WARNING_S = 3")
    not_alone.expect(advice)
    expect_meeting(site.start("a"), site.start("b", "topologies=[zc.Multicast(interface='eth0')]"))


def test_warning_of_a_bus_without_topologies_names_containers(site: Site) -> None:
    site.start("a", "name='worker'", setup=IMPATIENT).expect("in another container")


def test_topics_does_not_seek_clients_at_the_port_of_their_host(site: Site) -> None:
    listed = "topologies=[zc.Static(['hub@10.77.0.1'])]"
    expect_meeting(site.start("a", "name='hub@10.77.0.1'"), site.start("a", listed), site.start("b", listed))
    assert [site.programs_in_topics(host) for host in "ab"] == [3, 3]


def test_cookie_file_with_a_byte_order_mark_meets_one_without(site: Site) -> None:
    site.cookie_file("b").write_text(COOKIE, "utf-8-sig")
    expect_meeting(site.start("a"), site.start("b"))
