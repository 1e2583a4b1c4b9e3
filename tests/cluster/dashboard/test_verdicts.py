"""On one host, the dashboard in a real browser, ``topics`` and ``doctor`` agree on each system of the table."""

from contextlib import ExitStack

import pytest

from tests.support.web.browser import chromium
from tests.support.web.systems import SYSTEMS, Place, Site, check

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.mark.parametrize("name", SYSTEMS)
def test_the_tools_tell_broken_systems_from_healthy_ones(browser, tmp_path, tmp_path_factory, name):
    host = Place([], {"ZMQCLUSTER_RUN_DIR": str(tmp_path_factory.mktemp("run"))})
    with ExitStack() as stack:
        check(SYSTEMS[name], Site(stack, tmp_path, host, host), browser)
