"""Clients and commands of both releases over tcp, where those of 0.2.0 are dialled back and ours only dial."""

from __future__ import annotations

import pytest

from tests.cluster.test_upgrade import NEW, OLD, needs_release
from tests.support.chat_site import ChatSite, chat_site
from tests.support.node_process import free_name

pytestmark = [pytest.mark.cluster, needs_release, pytest.mark.timeout(300)]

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


@pytest.mark.parametrize("releases", [(OLD, NEW, OLD), (NEW, OLD)], ids=["began with 0.2", "began with ours"])
def test_clients_work_through_an_upgrade_and_a_rollback(releases: tuple[str, ...]) -> None:
    with chat_site([free_name("a"), free_name("b")]) as site:
        start(site, releases[0], releases[0])
        check_clients(site, "first")
        for number, python in enumerate(releases[1:]):
            for node in site.nodes:
                site.stop(node)
                site.wait_for_mesh(USERS)
                site.start(node, [python])
                check_clients(site, f"{number}-{node}")


@pytest.mark.parametrize("nodes", [(OLD, OLD), (OLD, NEW), (NEW, NEW)], ids=["old", "mixed", "new"])
def test_commands_of_both_releases_reach_all_nodes_and_clients(nodes: tuple[str, str]) -> None:
    with chat_site([free_name("a"), free_name("b")]) as site:
        start(site, *nodes)
        check_clients(site, "first")
        members = site.wait_for_mesh(USERS)
        for python in (NEW, OLD):
            for node in site.nodes[: len(set(nodes))]:
                assert site.answering([python], node) == members, (python, node)
            assert "nothing is wrong" in site.command([python], "doctor", site.nodes[1], site.ask("ada", "name"))
