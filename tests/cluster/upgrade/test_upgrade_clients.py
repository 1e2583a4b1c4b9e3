"""Clients and commands of this release and the last one, over tcp."""

from __future__ import annotations

from itertools import product

import pytest

from tests.support.bus.chat_site import ChatSite, chat_site
from tests.support.node_process import free_name
from tests.support.releases import NEW, OLD, needs_release

pytestmark = [pytest.mark.cluster, needs_release]

CLIENTS = {"ada": NEW, "bob": NEW, "old": OLD}
USERS = sorted(CLIENTS)


def start(site: ChatSite, *nodes: str) -> None:
    for name, python in (*zip(site.nodes, nodes, strict=True), *CLIENTS.items()):
        site.start(name, [python])


def check_clients(site: ChatSite, step: str) -> None:
    """Each client casts, calls and streams, sees all users, and hears one broadcast of each exactly once."""
    print("step", step)
    site.wait_for_mesh(USERS)
    heard = site.ask("ada", "heard")
    for user in USERS:
        site.expect(user, "room", USERS)
        assert site.ask(user, f"use {user}-{step}") == [f"{user}-{step}", 300]
        site.ask(user, f"say {user}-{step}")
    for user in USERS:
        site.expect(user, "heard", sorted([*heard, *(f"{each}-{step}" for each in USERS)]))


def check_commands(site: ChatSite) -> None:
    """The commands of both releases reach all nodes and clients, through a node of each release."""
    members = site.wait_for_mesh(USERS)
    for python in (NEW, OLD):
        for node in site.nodes:
            assert site.answering([python], node) == members, (python, node)
        assert "nothing is wrong" in site.command([python], "doctor", site.nodes[1], site.ask("ada", "name"))


def test_clients_and_commands_work_through_an_upgrade_and_a_rollback() -> None:
    with chat_site([free_name("a"), free_name("b")]) as site:
        start(site, OLD, OLD)
        check_clients(site, "first")
        for number, (python, node) in enumerate(product((NEW, OLD), site.nodes)):
            site.stop(node)
            site.wait_for_mesh(USERS)
            site.start(node, [python])
            check_clients(site, str(number))
            if number == 0:
                check_commands(site)
