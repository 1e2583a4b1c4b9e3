"""Real publishers that are killed or suspended, on the subscriber's host and on another."""

import signal

import pytest

from tests.support.bus.scripts import output
from tests.support.cookie import give_cookie
from tests.support.node_process import free_port

pytestmark = pytest.mark.cluster

PUBLISHER = """
    with zc.Bus("lab", {options}) as bus:
        for number in range(10**6):
            bus.publish("numbers", number)
            time.sleep(0.02)
"""
SUBSCRIBER = """
    import contextlib
    gaps = []
    with zc.Bus("lab", {options}) as bus, bus.subscribe("numbers", on_lagged=gaps.append) as numbers:
        numbers.get()
        print("ready")
        while not gaps:
            with contextlib.suppress(TimeoutError):
                numbers.get(timeout_s=0.1)
    print(gaps[0].cause, gaps[0].publisher[:3])
"""


@pytest.mark.parametrize("layout", ["one host", "publisher listens", "subscriber listens", "relay", "local relay"])
def test_killed_publisher_is_reported_as_crashed(start, layout, tmp_path):
    if layout != "one host":
        give_cookie(tmp_path)
    address = f"127.0.0.1:{free_port()}"

    def dialling(name, listener):
        return f"name='{name}', topologies=[zc.Static(['{listener}@{address}'])]"

    publisher_options, subscriber_options = {
        "one host": ("name='pub'", "name='sub'"),
        "publisher listens": (f"name='pub@{address}'", dialling("sub", "pub")),
        "subscriber listens": (dialling("pub", "sub"), f"name='sub@{address}'"),
        "relay": (dialling("pub", "hub"), dialling("sub", "hub")),
        "local relay": (dialling("pub", "hub"), dialling("sub", "hub")),  # on the publisher's host
    }[layout]
    if layout.endswith("relay"):
        host = "hub" if layout == "relay" else "other"
        start(f"with zc.Bus('lab', name='hub@{address}') as bus: bus.wait()", host=host)
    publisher = start(PUBLISHER.format(options=publisher_options), host="run" if layout == "one host" else "other")
    subscriber = start(SUBSCRIBER.format(options=subscriber_options))
    publisher.kill()
    assert output(subscriber) == "crashed pub"


def test_suspended_publisher_has_not_crashed(start):
    publisher = start(PUBLISHER.format(options="name='pub'"))
    source = f"""
        import logging
        is_down = threading.Event()
        class Handler(logging.Handler):
            def emit(self, record):
                if "no sign of life" in record.getMessage():
                    is_down.set()
        logging.getLogger("zmqcluster.node").addHandler(Handler())
        gaps = []
        with zc.Bus("lab") as bus, bus.subscribe("numbers", replay_s=60, on_lagged=gaps.append) as numbers:
            read = [numbers.get().value]
            os.kill({publisher.pid}, {signal.SIGSTOP:d})
            is_down.wait()
            time.sleep(0.5)  # the pause goes on while the publisher is probed
            os.kill({publisher.pid}, {signal.SIGCONT:d})
            read += [numbers.get().value for _ in range(20)]
        print(read == list(range(read[0], read[0] + 21)), gaps)
    """
    assert output(start(source)) == "True []"
