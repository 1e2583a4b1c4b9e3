"""The close of a Bus beside real programs of its host, of which it knows from the run directory."""

import os
import signal

import pytest

from tests.support.bus.scripts import output
from tests.support.releases import NEW, OLD, needs_release

pytestmark = pytest.mark.cluster

RELEASES = [pytest.param(NEW, id="new"), pytest.param(OLD, id="old", marks=needs_release)]
SUBSCRIBER = """
    with zc.Bus("f") as bus, bus.subscribe("n", on_lagged=print, {}) as messages:
        print("ready")
        print(messages.get().value)
"""
LOG_EACH_WAIT = """
    import zmqcluster.runtime.lifecycle.shutdown
    zmqcluster.runtime.lifecycle.shutdown.REPORT_S = 0.2
"""
SCRIPTS = {
    "Bus": """
    with zc.Bus("f", {}) as bus:
        bus.publish("n", 1)
    """,
    "AsyncBus": """
    async def main():
        async with zc.AsyncBus("f", {}) as bus:
            await bus.publish("n", 1)
    asyncio.run(main())
    """,
}


def start_suspended(start, source, **options):
    program = start(source, **options)
    program.send_signal(signal.SIGSTOP)
    return program


def wait_until_awaited(publisher, subscriber):
    assert any(f"waiting for the broadcasts to client-{subscriber.pid}-" in line for line in publisher.stderr)


@pytest.mark.parametrize("python", RELEASES)
@pytest.mark.parametrize(("kind", "options"), [("Bus", ""), ("AsyncBus", "latest=True"), ("Bus", "queue='q'")])
def test_script_names_a_suspended_subscriber_that_it_has_never_met(start, kind, options, python):
    subscriber = start_suspended(start, SUBSCRIBER.format(options), python=python)
    error = start(SCRIPTS[kind].format("shutdown_s=0.5")).communicate()[1]
    assert f"NoConnectionError: No connection to client-{subscriber.pid}-" in error


@pytest.mark.parametrize("python", RELEASES)
def test_job_waits_for_a_subscriber_that_it_has_lost_and_replays(start, python):
    subscriber = start(SUBSCRIBER.format("replay_s=60"), python=python)
    job = start(f"""{LOG_EACH_WAIT}
    with zc.Bus("f") as bus:
        while not bus.subscribers("n"):
            time.sleep(0.05)
        os.kill({subscriber.pid}, signal.SIGSTOP)
        while bus.subscribers("n"):
            time.sleep(0.05)
        bus.publish("n", 1)
    """)
    wait_until_awaited(job, subscriber)
    subscriber.send_signal(signal.SIGCONT)
    output(job)
    assert output(subscriber) == "1"


def test_bus_that_is_not_the_last_of_its_node_names_its_own_subscriber_once(start):
    subscriber = start_suspended(start, SUBSCRIBER.format(""))
    script = start("""
    with zc.Bus("outer"):
        try:
            with zc.Bus("f", shutdown_s=0.5) as bus:
                bus.publish("n", 1)
                with zc.Bus("inner") as inner:
                    inner.publish("n", 1)
                print("closed")
        except zc.NoConnectionError as error:
            print(error)
    """)
    printed, logged = script.communicate()
    assert printed.startswith(f"closed\nNo connection to client-{subscriber.pid}-")
    assert script.returncode == 0, logged


@pytest.mark.parametrize("options", ["", "queue='q'"])
def test_bus_that_is_not_the_last_has_delivered_although_another_keeps_publishing(start, options):
    source = SUBSCRIBER.format(options).replace("with ", 'with zc.Bus("g") as other, other.subscribe("n"), ')
    subscriber = start_suspended(start, source + "        bus.wait()")
    script = start(f"""{LOG_EACH_WAIT}
    other = zc.Bus("g").__enter__()
    def chatter():
        while True:
            other.publish("n", 0)
            time.sleep(0.001)
    threading.Thread(target=chatter, daemon=True).start()
    with zc.Bus("f") as bus:
        bus.publish("n", 1)
    os._exit(0)
    """)
    wait_until_awaited(script, subscriber)
    subscriber.send_signal(signal.SIGCONT)
    output(script)
    assert subscriber.stdout.readline() == "1\n"


def test_ctrl_c_ends_the_wait_for_a_suspended_subscriber(start):
    """Otherwise the exit would go on waiting, here until the script's alarm."""
    subscriber = start_suspended(start, SUBSCRIBER.format(""))
    patient = """
    import zmqcluster.runtime.broadcasts.stopping
    zmqcluster.runtime.broadcasts.stopping.PATIENCE_S = 60
    signal.signal(signal.SIGINT, signal.default_int_handler)
    """
    script = start(LOG_EACH_WAIT + patient + SCRIPTS["Bus"].format(""))
    wait_until_awaited(script, subscriber)
    script.send_signal(signal.SIGINT)
    assert f"may not have reached client-{subscriber.pid}-" in script.communicate()[1]
    assert script.returncode == -signal.SIGINT


def test_close_stops_waiting_for_a_subscriber_that_is_killed(start):
    subscriber = start_suspended(start, SUBSCRIBER.format(""))
    script = start(LOG_EACH_WAIT + SCRIPTS["Bus"].format(""))
    wait_until_awaited(script, subscriber)
    subscriber.kill()
    output(script)


@pytest.mark.parametrize(
    "block",
    ['zc.Bus("f") as bus', 'zc.Bus("f", cookie="a cookie that has 32 characters.") as bus, bus.subscribe("n")'],
    ids=["no subscription", "other cookie"],
)
def test_script_does_not_wait_for_a_suspended_program_that_cannot_lack_its_message(start, block):
    start_suspended(start, f'with {block}: print("ready"); bus.wait()')
    script = start(LOG_EACH_WAIT + SCRIPTS["Bus"].format(""))
    assert "waiting for the broadcasts" not in script.communicate()[1]
    assert script.returncode == 0


@pytest.mark.parametrize("python", RELEASES)
def test_script_ignores_a_suspended_subscriber_of_other_topics(start, python):
    """The running subscriber may be of the last release, which must still understand the entries of the others."""
    bystander = """
    with zc.Bus("f") as bus, bus.subscribe(["frames", "*.n", "n.>"]), bus.subscribe("jobs", queue="q"):
        with zc.Bus("g") as other, other.subscribe("n"):
            print("ready")
            bus.wait()
    """
    subscriber = start(SUBSCRIBER.format(""), python=python)
    start_suspended(start, bystander)
    script = start(LOG_EACH_WAIT + SCRIPTS["Bus"].format(""))
    assert "broadcasts" not in script.communicate()[1]
    assert script.returncode == 0
    assert output(subscriber) == "1"


@pytest.mark.parametrize("python", RELEASES)
def test_script_names_a_suspended_program_whose_later_subscription_matches(start, python):
    source = 'with zc.Bus("f") as bus, bus.subscribe("frames"), bus.subscribe("*"): print("ready"); bus.wait()'
    subscriber = start_suspended(start, source)
    error = start(SCRIPTS["Bus"].format("shutdown_s=0.5"), python=python).communicate()[1]
    assert f"NoConnectionError: No connection to client-{subscriber.pid}-" in error


@pytest.mark.parametrize("direct_ipc", [False, True])
def test_busy_subscriber_reads_the_goodbye_before_it_sees_the_connection_end(start, tmp_path, direct_ipc):
    """With one frame in each turn, or none with ``direct_ipc``, it is as far behind as an overloaded one."""
    subscriber = start(f"""
    import zmqcluster.network.transport.zeromq.router_socket as router_socket
    router_socket.DRAIN_FRAMES_MAX = 1
    def stop_polling_direct_connections():
        import gc
        for acceptor in [each for each in gc.get_objects() if type(each).__name__ == "DirectAcceptor"]:
            for connection in acceptor._connections.values():
                asyncio.get_running_loop().remove_reader(connection._socket)
    async def main():
        async with zc.AsyncBus("f", direct_ipc={direct_ipc}) as bus, bus.subscribe("n", on_lagged=print) as messages:
            print("ready")
            await messages.get()
            stop_polling_direct_connections()
            open("{tmp_path}/blocked", "w").close()
            while not os.path.exists("{tmp_path}/ended"):
                time.sleep(0.05)
            print([(await messages.get(10)).value for _ in range(10)])
    asyncio.run(main())
    """)
    start(f"""
    with zc.Bus("f", shutdown_s=1) as bus:
        bus.publish("n", "first")
        while not os.path.exists("{tmp_path}/blocked"):
            time.sleep(0.05)
        for number in range(10):
            bus.publish("n", number)
            time.sleep(0.02)  # so that each has a frame of its own
    """).communicate()
    (tmp_path / "ended").touch()
    assert output(subscriber) == str(list(range(10)))


def test_overloaded_subscriber_reads_the_end_of_a_handshake_before_it_gives_that_up(start):
    """After its WELCOME, no turn of its loop reaches the socket in time."""
    overload = """
    from zmqcluster.network.protocol.session import session
    from zmqcluster.network.transport.zeromq.router_socket import RouterSocket
    drain, on = RouterSocket.drain, session.Session.on
    sessions = set()
    def note_session(self, *arguments):
        sessions.add(self)
        return on(self, *arguments)
    def drain_late(self):
        is_behind = any(each.state is session.State.WELCOME_SENT for each in sessions)
        if is_behind and sys._getframe(1).f_code.co_name != "catch_up":
            self.socket.events()
            self._loop.call_later(0.05, self.drain)
        else:
            drain(self)
    RouterSocket.drain, session.Session.on = drain_late, note_session
    """
    subscriber = start(overload + SUBSCRIBER.format("replay_s=0"))
    output(start(SCRIPTS["Bus"].format("")))
    assert output(subscriber) == "1"


def test_script_among_many_programs_dials_the_subscriber_without_waiting_for_the_others(start):
    """The others are as slow as the workers of a pool on one core. Each dial of one would take the whole setup time."""
    subscriber = start(SUBSCRIBER.format(""))
    workers = """
        buses = [zc.Bus("f", name=f"a{number}").__enter__() for number in range(4)]
        watchers = [each.watch_programs(lambda *_: None) for each in buses]  # so the script dials them
        print("ready")
        buses[0].wait()
    """
    start_suspended(start, workers)
    without_free_slots = """
    import zmqcluster.network.discovery.local
    zmqcluster.network.discovery.local.SLOT_S = 60
    """
    output(start(without_free_slots + SCRIPTS["Bus"].format("")))
    assert output(subscriber) == "1"


@pytest.mark.skipif(not hasattr(os, "sched_setaffinity"), reason="this system cannot pin a process to a core")
def test_each_of_many_workers_on_one_core_has_delivered_when_it_has_closed(start):
    subscriber = start("""
    signal.alarm(0)
    with zc.Bus("f") as bus, bus.subscribe("n", on_lagged=print) as messages:
        print("ready")
        print(sorted(messages.get().value for _ in range(32)))
    """)
    pool = start("""
    import multiprocessing
    from zmqcluster import Bus
    signal.alarm(0)
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    context = multiprocessing.get_context("fork")
    all_started = context.Barrier(32)
    def work(number):
        all_started.wait()
        with Bus("f") as bus:
            bus.publish("n", number)
    with context.Pool(32) as pool:
        pool.map(work, range(32), chunksize=1)
    """)
    output(pool)
    assert output(subscriber) == str(list(range(32)))


def test_each_bus_of_a_scope_that_has_published_names_a_suspended_subscriber(start):
    start_suspended(start, SUBSCRIBER.format(""))
    script = start("""
    buses = {name: zc.Bus("f", shutdown_s=0.3).__enter__() for name in ["idle", "first", "second", "last"]}
    for name in ["first", "second", "last"]:
        buses[name].publish("n", 1)
    for name, bus in buses.items():
        try:
            bus.__exit__(None, None, None)
        except zc.NoConnectionError:
            print(name)
    """)
    assert script.communicate()[0].split() == ["first", "second", "last"]


@pytest.mark.parametrize("python", RELEASES)
def test_script_that_only_enqueues_closes_quietly_beside_a_suspended_subscriber(start, tmp_path, python):
    healthy = start(SUBSCRIBER.format(""), python=python)
    start_suspended(start, SUBSCRIBER.format(""))
    script = start(f"""
    with zc.Bus("f", store="sqlite:///{tmp_path}/queues.db") as bus:
        bus.enqueue("n", 1)
    """)
    assert [line for line in script.communicate()[1].splitlines() if "a new, empty store" not in line] == []
    assert output(healthy) == "1"


def test_close_does_not_review_a_program_that_was_killed_earlier(start):
    victim = start("""
    with zc.Bus("f") as bus:
        bus.publish("n", 1, retain=True)
        print("ready")
        threading.Event().wait()
    """)
    script = start(f"""
    from unittest.mock import patch
    from zmqcluster.runtime.broadcasts.stopping import BusClose

    has_crashed = threading.Event()
    with zc.Bus("f") as bus:
        bus.on("n", lambda _: os.kill({victim.pid}, 9), on_lagged=lambda _: has_crashed.set())
        has_crashed.wait()
        with patch.object(BusClose, "_has_missed", autospec=True, side_effect=BusClose._has_missed) as has_missed:
            with zc.Bus("f") as inner:
                inner.publish("other", 1)
        print(has_missed.call_count)
    """)
    assert output(script) == "0"


def test_close_at_the_end_of_the_loop_still_discovers(start):
    """``asyncio.run`` cancels all tasks while the topology is searching, and the close then waits for its answer."""
    source = """
        signal.alarm(20)
        published, ended = asyncio.Event(), asyncio.Event()
        class Slow(zc.Discovery):
            expects_peers = False
            async def find(self):
                await ended.wait()
                print("answered")
                return []
        async def feed():
            async with zc.AsyncBus("f", topologies=[Slow()]) as bus:
                await bus.publish("ticks", 1)
                published.set()
                try:
                    await asyncio.Future()
                finally:
                    ended.set()
        async def main():
            task = asyncio.create_task(feed())
            await published.wait()
        asyncio.run(main())
    """
    printed, logged = start(source).communicate()
    assert printed.startswith("answered") and "waiting for the broadcasts" not in logged, logged
