"""Broadcasts between nodes of this release and the last one."""

from __future__ import annotations

import pytest

from tests.support.bus.chat_site import chat_site
from tests.support.node_process import free_name
from tests.support.releases import NEW, OLD, needs_release

pytestmark = [pytest.mark.cluster, needs_release]

COUNT = 300


def test_each_release_gets_the_broadcasts_of_both_in_order() -> None:
    with chat_site([free_name("a"), free_name("b"), free_name("c")]) as site:
        for name, python in zip(site.nodes, (NEW, NEW, OLD), strict=True):
            site.spawn(name, [python], "tests.support.bus.feed_program", "node", name, *site.nodes)
        for name in site.nodes:
            site.expect(name, "members", 3)
        for name in site.nodes:
            site.ask(name, f"publish {COUNT}")
        for name in site.nodes:
            site.expect(name, "heard", {publisher: list(range(COUNT)) for publisher in site.nodes})
