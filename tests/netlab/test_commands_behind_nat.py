"""Commands and a client behind a masquerading router, on a host that accepts no connections."""

from __future__ import annotations

import sys
from collections.abc import Iterator

import pytest

from tests.support.bus.chat_site import ChatSite, chat_site
from tests.support.netlab.nat import FRAME_PORTS, NODES_ADDRESS, Nat, masquerading
from tests.support.releases import OLD, needs_release
from tests.support.transport.open_ports import open_ports
from zmqcluster.tools.commands.doctor import EXIT_CODES

A, B = (f"{name}@{NODES_ADDRESS}:{port}" for name, port in zip("ab", FRAME_PORTS, strict=True))
WEB, NODES = ((*Nat().prefix(host), sys.executable) for host in ("web", "nodes"))


@pytest.fixture(scope="module")
def site() -> Iterator[ChatSite]:
    with masquerading(), chat_site([A, B]) as made:
        for name, python in ((A, NODES), (B, NODES), ("ada", WEB)):
            made.start(name, python)
        made.wait_for_mesh(["ada"])
        yield made


@pytest.mark.parametrize("python", [WEB, NODES], ids=["behind NAT", "beside the nodes"])
def test_ls_gets_an_answer_from_each_node_and_client(site: ChatSite, python: tuple[str, ...]) -> None:
    assert site.answering(python, A) == [A, B, site.ask("ada", "name")]


def test_ping_top_and_call_work(site: ChatSite) -> None:
    assert A in site.command(WEB, "ping", A)
    assert A in site.command(WEB, "top", A, "--once", "--plain")
    site.ask("ada", "use hello")
    assert "hello" in site.command(WEB, "call", "chat-echoes/hello", "read", "--node", A)


def test_doctor_finds_nothing_wrong_with_a_client(site: ChatSite) -> None:
    client = site.ask("ada", "name")
    for pair in ((A, client), (client, B)):
        output = site.command(WEB, "doctor", *pair)
        assert "needs no open port" in output and "not checked" not in output, output


def test_doctor_blames_no_firewall_for_a_client_that_it_cannot_dial(site: ChatSite) -> None:
    assert "doctor NODE CLIENT" in site.command(NODES, "doctor", site.ask("ada", "name"), code=EXIT_CODES["name"])


def test_the_dashboard_reaches_all_members(site: ChatSite) -> None:
    reader = site.spawn("dashboard", WEB, "tests.support.web.dashboard_reader", A)
    assert reader.stdout
    headline = reader.stdout.readline()
    assert headline.startswith("All is well: 2 nodes see each other") and "One client is connected" in headline
    assert open_ports(reader.pid) == open_ports(site.processes["ada"].pid) == []


@needs_release
def test_a_node_a_client_and_a_command_of_the_last_release_reach_a_client_without_ports(site: ChatSite) -> None:
    old = (*Nat().prefix("nodes"), OLD)
    site.stop(B)
    site.start(B, old)
    site.start("bob", old)
    members = site.wait_for_mesh(["ada", "bob"])
    site.expect("bob", "room", ["ada", "bob"])
    site.ask("bob", "say hello")
    site.expect("ada", "heard", ["hello"])
    assert site.answering(old, A) == site.answering(WEB, B) == members
    assert open_ports(site.processes["ada"].pid) == []
    site.stop("bob")
