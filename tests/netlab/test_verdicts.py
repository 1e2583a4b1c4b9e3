"""The dashboard in a real browser, ``topics`` and ``doctor`` agree on systems whose programs run on another host."""

from contextlib import ExitStack

import pytest

from tests.support.cookie import COOKIE
from tests.support.netlab import Lab
from tests.support.netlab.namespaces import inside
from tests.support.web.browser import chromium
from tests.support.web.systems import SYSTEMS, Place, Site, check

# The other systems have a store that the tools can find only on its own host, or differ in nothing here.
NAMES = [
    "orderly_stops", "consumer_on_postgres", "exception", "crashes_and_restarts", "kill", "freeze",
    "queue_on_postgres_without_consumer",
]  # fmt: skip


@pytest.fixture(scope="module")
def lab():
    with Lab(2) as lab:
        yield lab


@pytest.fixture(scope="module")
def browser(lab):
    with ExitStack() as stack:
        with inside(lab["a"].namespace):  # the dashboard listens on the loopback interface of that host
            browser = stack.enter_context(chromium())
        yield browser


@pytest.mark.parametrize("name", NAMES)
def test_the_tools_judge_the_programs_of_another_host(lab, browser, tmp_path, tmp_path_factory, name):
    def place(host, options=""):
        settings = {"ZMQCLUSTER_RUN_DIR": str(tmp_path_factory.mktemp("run")), "ZMQCLUSTER_COOKIE": COOKIE}
        return Place(["ip", "netns", "exec", lab[host].namespace], settings, options)

    hub = f"hub@{lab['a'].address}"
    with ExitStack() as stack:
        site = Site(stack, tmp_path, place("a"), place("b", f"topologies=[zc.Static([{hub!r}])]"), hub)
        check(SYSTEMS[name], site, browser)
