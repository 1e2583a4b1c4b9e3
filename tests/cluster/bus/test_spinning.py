"""When a thread spins for the reply to its request."""

import sysconfig
from textwrap import dedent

import pytest

from tests.support.bus.scripts import output

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(bool(sysconfig.get_config_var("Py_GIL_DISABLED")), reason="without the GIL no thread spins"),
]

HEAD = """
    from zmqcluster.bus.lifecycle import attachment
    attachment.has_cpu_quota = lambda: {has_quota}
    bus = zc.Bus("s", busy_poll={busy_poll})
    bus.serve("sleep", lambda seconds: time.sleep(seconds))
    bus.request("sleep", 0)
    poll = bus._lifetime.current.request_route.poll
"""


@pytest.fixture
def run(start):
    def run(source, *, has_quota=False, busy_poll=True):
        return output(start(dedent(HEAD).format(has_quota=has_quota, busy_poll=busy_poll) + dedent(source)))

    return run


def test_only_a_chain_of_requests_spins(run):
    source = """
        for _ in range(20):
            time.sleep(0.001)
            bus.request("sleep", 0)
        print(poll.polls_count)
        while not poll.polls_count:
            bus.request("sleep", 0)
    """
    assert run(source) == "0"


def test_spinning_backs_off_if_the_replies_are_slow(run):
    source = """
        for _ in range(128):
            bus.request("sleep", 0.001)
        print(poll.polls_count)
    """
    assert int(run(source)) <= 7  # each poll doubles the number of requests that sleep


def test_no_thread_spins_under_a_cpu_quota(run):
    source = """
        for _ in range(200):
            bus.request("sleep", 0)
        print(poll.polls_count)
    """
    assert run(source, has_quota=True) == "0"


def test_no_thread_spins_without_busy_polling(run):
    assert run("print(poll)", busy_poll=False) == "None"
