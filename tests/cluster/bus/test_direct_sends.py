"""Direct sends between real programs: when they happen, what they never overtake, and that they are all compiled."""

import importlib.util
import sysconfig
from textwrap import dedent

import pytest

from tests.support.bus.scripts import output

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(bool(sysconfig.get_config_var("Py_GIL_DISABLED")), reason="a direct send needs the GIL"),
]

HEAD = """
    import itertools
    from functools import partial
    if not {has_uvloop}:
        sys.modules["uvloop"] = None
    from tests.support.bus.direct_sender import *
    new_bus = partial(zc.Bus, "d", direct_ipc={direct_ipc})
    bus = new_bus()
    probe = Probe(bus)
    numbers = itertools.count()
    def publish(**options):
        bus.publish("feed", next(numbers), **options)
    def assert_all_arrive_in_order():
        records = take_records(bus)
        assert records == list(range(next(numbers))), records
"""
RECORDER = 'serve_records(bus{})  # prints "ready"'
needs_uvloop = pytest.mark.skipif(not importlib.util.find_spec("uvloop"), reason="uvloop is not installed")


@pytest.fixture(
    params=[
        pytest.param((False, False), id="libzmq-asyncio"),
        pytest.param((True, False), id="direct-asyncio"),
        pytest.param((False, True), id="libzmq-uvloop", marks=needs_uvloop),
        pytest.param((True, True), id="direct-uvloop", marks=needs_uvloop),
    ]
)
def program(request, start):
    direct_ipc, has_uvloop = request.param
    head = dedent(HEAD).format(direct_ipc=direct_ipc, has_uvloop=has_uvloop)
    return lambda source: start(head + dedent(source))


@pytest.mark.parametrize("queue", [None, "workers"])
def test_message_arrives_while_its_publisher_keeps_the_gil(program, tmp_path, queue):
    (tmp_path / "arrived").write_bytes(bytes(8))
    shared = f"""
        import mmap
        with open({str(tmp_path / "arrived")!r}, "r+b") as file:
            arrived = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
    """
    subscriber = f"""
        with bus.subscribe("feed", queue={queue!r}) as messages:
            print("ready")
            for message in messages:
                arrived[0] = message.value + 1
    """
    publisher = """
        sys.setswitchinterval(1000)
        for wait in (None, False, True):
            probe.until_direct(partial(publish, wait=wait))
            sent_count = next(numbers)
            while arrived[0] != sent_count:
                pass
    """
    program(shared + subscriber)
    output(program(shared + publisher))


def test_only_short_series_are_sent_directly(program):
    program(RECORDER.format(""))
    source = """
        def direct_count_of_series(length):
            time.sleep(PAUSE_S)
            before = probe.count
            for _ in range(length):
                publish()
            return probe.count - before
        while direct_count_of_series(3) < 3:
            pass
        while direct_count_of_series(100) + direct_count_of_series(100) > 0:
            pass
        assert_all_arrive_in_order()
    """
    output(program(source))


def test_beginning_of_a_burst_leaves_before_its_task_yields(start):
    head = dedent(HEAD).format(direct_ipc=False, has_uvloop=True)
    start(head + RECORDER.format(""))
    source = """
        async def sends_without_yield(bus, connection):
            ran, before = [], connection.sent_bytes
            asyncio.get_running_loop().call_soon(ran.append, True)
            await bus.publish("feed", bytes(200))
            return connection.sent_bytes > before and not ran
        async def main():
            async with zc.AsyncBus("d") as bus:
                await bus.request("echo", 1, timeout_s=30)
                (peer,) = await bus.subscribers("feed")
                connection = bus._lifetime.current._scheduler.connection_to(peer)
                for _ in range(100):
                    await asyncio.sleep(0.01)
                    if any([await sends_without_yield(bus, connection) for _ in range(150)]):
                        return "early"
        print(asyncio.run(main()))
    """
    assert output(start(source)) == "early"


def test_async_bus_on_another_loop_sends_directly(program):
    program(RECORDER.format(""))
    source = """
        async def until_direct(send):
            before = probe.count
            while probe.count == before:
                await asyncio.sleep(PAUSE_S)
                await send()
        async def main():
            async with zc.AsyncBus("d") as other:
                await until_direct(lambda: other.publish("feed", next(numbers)))
                await until_direct(lambda: other.publish("feed", next(numbers), wait=True))
                await until_direct(lambda: other.request("echo", 1))
        asyncio.run(main())
        assert_all_arrive_in_order()
    """
    output(program(source))


def test_nothing_is_sent_directly_while_a_callback_is_queued(program):
    """Each case ends with ``ran.append``. asyncio's own loop may get the GIL in time to run it."""
    program(RECORDER.format(""))
    source = """
        def from_this_thread(ran):
            probe.loop.call_soon_threadsafe(ran.append, True)
        def from_another_thread(ran):
            thread = threading.Thread(target=from_this_thread, args=(ran,))
            thread.start()
            thread.join()
        def from_a_callback(ran):
            probe.loop.call_soon_threadsafe(probe.loop.call_soon, ran.append, True)
        def from_a_task(ran):
            async def work():
                await asyncio.sleep(0)
                ran.append(True)
            asyncio.run_coroutine_threadsafe(work(), probe.loop)
        sys.setswitchinterval(1000)
        for ask in (from_this_thread, from_another_thread, from_a_callback, from_a_task) * 5:
            for wait in (None, True):
                probe.until_direct(partial(publish, wait=wait))
                time.sleep(PAUSE_S)
                ran = []
                ask(ran)
                had_run, before = bool(ran), probe.count
                publish(wait=wait)
                assert had_run or probe.count == before, ask
        probe.loop.call_soon_threadsafe(print).cancel()
        probe.until_direct(publish)
        assert_all_arrive_in_order()
    """
    output(program(source))


def test_nothing_is_sent_directly_while_a_callback_runs(program):
    """The callbacks of the timer and the reader have no frame, and no watched method has got that of the protocol."""
    program(RECORDER.format(""))
    source = """
        import operator, queue, socket
        entered, left = queue.SimpleQueue(), queue.SimpleQueue()
        def block():
            return partial(list, map(operator.call, [partial(entered.put, None), left.get]))
        class Protocol(asyncio.Protocol):
            def data_received(self, _):
                block()()
        def in_timer():
            probe.loop.call_soon_threadsafe(probe.loop.call_later, 0.001, block())
        def in_reader():
            probe.on_loop(probe.loop.add_reader, near, block())
            far.send(b".")
        def in_protocol():
            asyncio.run_coroutine_threadsafe(probe.loop.create_connection(Protocol, sock=near), probe.loop).result()
            far.send(b".")
        for begin in (in_timer, in_reader, in_protocol):
            near, far = socket.socketpair()
            probe.until_direct(publish)
            begin()
            entered.get()
            assert not probe.is_direct(publish), begin
            left.put(None)
            if begin is in_reader:
                probe.on_loop(probe.loop.remove_reader, near)
        assert_all_arrive_in_order()
    """
    output(program(source))


def test_direct_message_follows_the_outbox_of_another_bus(program):
    program(RECORDER.format(""))
    source = """
        other = new_bus()
        assert Probe(other).scheduler is probe.scheduler
        def burst():
            for _ in range(20):
                other.publish("feed", next(numbers))
        def in_thread():
            thread = threading.Thread(target=burst)
            thread.start()
            thread.join()
        direct = []
        for earlier in (burst, in_thread) * 10:
            probe.until_direct(publish)
            earlier()
            number, before = next(numbers), probe.count
            bus.publish("feed", number)
            direct += [number] * (probe.count - before)
        probe.until_direct(publish)
        records = take_records(bus)
        assert sorted(records) == list(range(next(numbers)))
        assert all(records[number] == number for number in direct), records
    """
    output(program(source))


def test_direct_message_follows_the_copies_of_enqueued_ones(program, tmp_path):
    program(RECORDER.format(""))
    source = f"""
        bus = new_bus(store={str(tmp_path / "queues.db")!r})
        probe = Probe(bus)
        for _ in range(20):
            probe.until_direct(publish)
            for _ in range(3):
                bus.enqueue("feed", next(numbers))
            publish()
        assert_all_arrive_in_order()
    """
    output(program(source))


def test_direct_messages_wait_for_a_full_subscription(program):
    subscriber = """
        with bus.subscribe("feed") as messages:
            bus.serve("take", lambda count: [messages.get().value[0] for _ in range(count)])
            print("ready")
            bus.wait()
    """
    program(subscriber)
    source = """
        import traceback
        def send():
            for number in range(2000):  # half more than the subscription has room for
                time.sleep(PAUSE_S / 10)
                bus.publish("feed", (number, bytes(50_000)))
        def is_waiting():
            stack = traceback.walk_stack(sys._current_frames()[sender.ident])
            return any(frame.f_code.co_filename.endswith("waiting_calls.py") for frame, _ in stack)
        sender = threading.Thread(target=send)
        sender.start()
        while not is_waiting():
            time.sleep(0.01)
        assert probe.count > 0
        assert bus.request("take", 2000, timeout_s=30) == list(range(2000))
    """
    output(program(source))


def test_direct_messages_keep_to_their_window(program):
    program(RECORDER.format(", backlog_max=50"))
    source = """
        for _ in range(50):
            probe.is_direct(partial(publish, wait=True))
        assert probe.count > 0
        try:
            probe.is_direct(partial(bus.publish, "feed", -1, wait=True, timeout_s=0.1))
        except TimeoutError:
            print("full")
    """
    assert output(program(source)) == "full"


@pytest.mark.always
def test_no_interpreted_code_runs_in_a_direct_send(program):
    """If this fails, exclude the new case in a ``has_compiled_*`` of native/bus, or postpone the call."""
    server = """
        probe.watch()
        bus.serve("echo", lambda value: value)
        bus.serve("count", lambda count: (yield from range(count)))
        bus.serve("report", lambda: (probe.count, sorted(probe.interpreted)))
        bus.serve("rest", lambda: probe.on_loop(probe.scheduler.call_on_traffic, lambda: None))
        bus.on("feed", lambda message: None)
        bus.on("feed", lambda message: None, queue="workers")
        print("ready")
        bus.wait()
    """
    peer = program(server)
    source = f"""
        probe.watch()
        large = bytes(25_000)
        def read(count):
            with bus.stream("count", count, timeout_s=30) as items:
                assert list(items) == list(range(count))
        sends = [
            partial(read, 3),
            partial(read, 300),
            *(partial(publish, wait=wait) for wait in (None, False, True)),
            partial(publish, wait=True, queue="workers"),
            partial(publish, headers={{"a": "b"}}),
            partial(bus.publish, "feed", large),
            partial(bus.publish, "unheard", 1),
            partial(bus.request, "echo", large),
            partial(bus.request, "echo", 1, timeout_s=None),
            partial(bus.proxy("echo", lambda value: None), value=1),
            partial(bus.request, "rest"),
        ]
        def send_all():
            for send in sends:
                probe.until_direct(send)
        def send_after_rest(send):
            woken = threading.Event()
            probe.on_loop(probe.scheduler.call_on_traffic, woken.set)
            return probe.is_direct(send) and woken.wait(0.5)  # a real rest may have replaced the callback
        send_all()
        time.sleep(0.1)  # then the history is due to ask whether the host has slept
        send_all()
        while not send_after_rest(publish):
            pass

        with bus.subscribe("feed"), bus.subscribe("feed", queue="workers"):  # the routes change, and are local
            for send in sends:
                probe.is_direct(send)
        send_all()

        os.kill({peer.pid}, signal.SIGSTOP)
        def time_out():
            try:
                bus.request("echo", 1, timeout_s=0.01)
            except zc.CallTimeout as error:
                timed_out.append(error)
        timed_out = []
        while not timed_out:  # the peer's other threads still reply until one thread has handled SIGSTOP
            probe.until_direct(time_out)
        for _ in range(200):  # they fill the socket and the window
            probe.is_direct(partial(bus.publish, "feed", large, wait=False))
        os.kill({peer.pid}, signal.SIGCONT)
        send_all()

        replies_count, interpreted = bus.request("report")
        assert replies_count > 0
        print(*probe.interpreted, *interpreted)
    """
    assert output(program(source)) == ""


@pytest.mark.always
def test_planted_interpreted_code_is_noticed_and_keeps_the_loop_out(program):
    program(RECORDER.format(""))
    source = """
        from zmqcluster.runtime.broadcasts.link import Link
        def planted(link):
            if probe.activity.is_in_direct_send:
                ran = threading.Event()
                probe.loop.call_soon_threadsafe(ran.set)
                assert not ran.wait(0.05)
            return object.__hash__(link)
        Link.__hash__ = planted
        probe.watch()
        probe.until_direct(partial(publish, wait=True))
        assert_all_arrive_in_order()
        print("planted" in probe.interpreted)
    """
    assert output(program(source)) == "True"


def test_forked_child_sends_directly_on_its_own_node(program):
    program(RECORDER.format(""))
    source = """
        probe.until_direct(publish)
        assert_all_arrive_in_order()
        if (child := os.fork()) == 0:
            signal.alarm(40)
            numbers = itertools.count()
            publish()
            inherited, probe = probe, Probe(bus)
            assert probe.activity is not inherited.activity
            probe.until_direct(publish)
            assert_all_arrive_in_order()
            sys.exit()
        assert os.waitpid(child, 0)[1] == 0
        probe.until_direct(partial(bus.request, "echo", 1))
    """
    output(program(source))
