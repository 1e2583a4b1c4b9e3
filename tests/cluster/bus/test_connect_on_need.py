"""Real programs that connect on need, for what the simulator lacks: signals, and the commands."""

import json
import signal
import time

import pytest

from tests.support.bus.scripts import output
from tests.support.cookie import give_cookie
from tests.support.node_process import free_port

pytestmark = pytest.mark.cluster

ON_A_LARGE_HOST = """
    from zmqcluster.network.discovery.protocol import dial_plan
    dial_plan.SMALL_HOST_MAX = 0
"""


def test_program_that_has_long_been_suspended_delays_no_script(start):
    suspended = start("""
    with zc.Bus("f") as bus:
        bus.publish("state", 1)
        bus.on("event", print)
        time.sleep(1.5)  # its lock then has the time of a turn of its loop
        print("ready")
        time.sleep(30)
    """)
    suspended.send_signal(signal.SIGSTOP)
    time.sleep(0.2)
    script = start("""
    from zmqcluster.network.discovery import node_entries
    from zmqcluster.network.discovery.protocol import dial_plan
    node_entries.SUSPENDED_MS = 200
    dial_plan.PATIENCE_MS = 60_000
    with zc.Bus("f") as bus, bus.subscribe(["state", "event"]) as messages:
        bus.publish("event", 2)
        print(messages.get().value)
        os._exit(0)
    """)
    assert output(script) == "2"


def test_script_without_topologies_is_a_gap_for_the_subscribers_of_other_hosts(start, tmp_path):
    give_cookie(tmp_path)
    hub = f"hub@127.0.0.1:{free_port()}"
    subscriber = start(
        f"""
    def on_lagged(gap):
        print(gap.cause)
        os._exit(0)

    with zc.Bus("f", name="{hub}") as bus:
        bus.on("t", print, on_lagged=on_lagged)
        print("ready")
        time.sleep(30)
    """,
        host="other",
    )
    start(f"""{ON_A_LARGE_HOST}
    with zc.Bus("f", topologies=[zc.Static(["{hub}"])]) as bus:
        bus.subscribers("t", min_count=1, timeout_s=30)
        print("ready")
        time.sleep(30)
    """)
    script = start(f"""{ON_A_LARGE_HOST}
    with zc.Bus("f") as bus:
        bus.subscribers("t")  # waits for the first connections
        bus.publish("t", 1)
    """)
    assert output(script) == ""
    assert output(subscriber) == "unreachable"


def test_ls_counts_the_peers_to_which_a_program_would_connect(start):
    for scope in "abc":
        start(f"""{ON_A_LARGE_HOST}
    with zc.Bus("{scope}", name="{scope}"):
        print("ready")
        time.sleep(30)
    """)

    def ls(*arguments):
        command = start(f"""
    import runpy
    sys.argv[1:] = {["ls", "--json", *arguments]}
    runpy.run_module("zmqcluster", run_name="__main__")
    """)
        return json.loads(output(command))

    rows = ls()
    assert [each["peers"] for each in rows] == [2, 2, 2]
    assert [each["peers"] for each in ls(rows[0]["node"])] == [2, 2, 2]


def test_waiting_publisher_goes_on_once_an_unconnected_subscriber_counts_as_down(start):
    subscriber = start("""
    with zc.Bus("f") as bus:
        bus.on("t", print)
        time.sleep(1.5)  # its lock then has the time of a turn of its loop
        print("ready")
        time.sleep(30)
    """)
    subscriber.send_signal(signal.SIGSTOP)
    publisher = start("""
    from zmqcluster.network.discovery import node_entries
    node_entries.SUSPENDED_MS = 5_000  # later than the start of a node is awaited
    with zc.Bus("f") as bus, bus.subscribe("t") as messages:
        bus.publish("t", 1, wait=True, timeout_s=30)
        print(messages.get().value)
        os._exit(0)
    """)
    assert output(publisher) == "1"


CONSUMER = f"""{ON_A_LARGE_HOST}
    with zc.Bus("f") as bus, bus.subscribe("alarm", queue="guards") as alarms:
        print("ready")
        print(alarms.get(30).value)
"""
WITHOUT_DESCRIPTORS = f"""{ON_A_LARGE_HOST}
    import contextlib, resource
    files = []
    def use_up_descriptors():
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
        with contextlib.suppress(OSError):
            while True:
                files.append(os.open(os.devnull, os.O_RDONLY))
"""


def test_close_raises_if_a_first_message_has_left_without_a_look_for_subscribers(start):
    start(CONSUMER)
    publisher = start(f"""{WITHOUT_DESCRIPTORS}
    try:
        with zc.Bus("f") as bus, bus.subscribe("alarm") as own:
            bus.subscribers("other")
            use_up_descriptors()
            bus.publish("alarm", 1)
            print(own.get(30).value)  # the subscribers that it knows are still served
    except zc.NoConnectionError as error:
        print(error)
    """)
    value, error = publisher.communicate()[0].splitlines()
    assert value == "1" and "the programs of this host" in error


def test_first_message_waits_until_descriptors_are_free_again(start):
    consumer = start(CONSUMER)
    publisher = start(f"""{WITHOUT_DESCRIPTORS}
    import logging
    from zmqcluster.network.discovery import meetings
    dial_plan.PATIENCE_MS = meetings.PATIENCE_MS = 60_000
    has_failed = threading.Event()
    logging.getLogger("zmqcluster.discovery").addFilter(lambda each: "failed" in each.msg and has_failed.set())
    with zc.Bus("f") as bus:
        bus.subscribers("other")
        use_up_descriptors()
        bus.publish("alarm", 1)
        has_failed.wait()
        for each in files:
            os.close(each)
    """)
    output(publisher)
    assert output(consumer) == "1"
