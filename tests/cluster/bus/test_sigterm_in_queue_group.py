"""SIGTERM loses no messages of a queue group, and still ends the program."""

import os
import signal
from random import Random

import pytest

from tests.support.bus.scripts import output
from tests.support.releases import NEW, OLD, needs_release

pytestmark = pytest.mark.cluster

BLOCKING = """
    with zc.Bus("f") as bus, bus.subscribe("orders", queue="packers") as orders:
        for number in range(5):
            bus.publish("orders", number)
        orders.get()
        print("ready")
        time.sleep(40)
"""
ASYNC = """
    bus = zc.AsyncBus("f")
    async def pack():
        async with bus.subscribe("orders", queue="packers") as orders:
            for number in range(5):
                await bus.publish("orders", number)
            await orders.get()
            print("ready")
            await asyncio.sleep(40)
    async def idle():
        async with bus.subscribe("returns", queue="clerks") as returns:
            await returns.get()
    async def in_background():
        task = asyncio.create_task(pack())
        await asyncio.sleep(40)
    async def in_group():
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(idle())
            tasks.create_task(pack())
            tasks.create_task(asyncio.sleep(40))
    async def generate():
        async with bus.subscribe("orders", queue="packers") as orders:
            for number in range(5):
                await bus.publish("orders", number)
            yield await orders.get()
    async def in_generator():
        async for _ in generate():
            print("ready")
            await asyncio.sleep(40)
    async def main():
        async with bus:
            await {}
    asyncio.run(main())
"""
CONSUMERS = {
    "blocking": BLOCKING,
    "main task": ASYNC.format("pack()"),
    "awaited task": ASYNC.format("asyncio.create_task(pack())"),
    "background task": ASYNC.format("in_background()"),
    "task group": ASYNC.format("in_group()"),
    "gather": ASYNC.format("asyncio.gather(idle(), pack())"),
    "generator": ASYNC.format("in_generator()"),
}
HEIR = """
    gaps = []
    with zc.Bus("f") as bus, bus.subscribe("orders", queue="packers", on_lagged=gaps.append) as orders:
        bus.subscribers("orders", min_count=2, timeout_s=20)
        print("ready")
        print(sorted(orders.get(20).value for _ in range(4)))
"""
BLOCK = 'with zc.Bus("f") as bus, bus.subscribe("orders", queue="packers"):'


@pytest.mark.parametrize("consumer", CONSUMERS)
def test_unread_messages_are_handed_over_and_the_program_exits(start, consumer):
    leaving = start(CONSUMERS[consumer])
    heir = start(HEIR)
    leaving.terminate()
    logged = leaving.communicate()[1]
    assert leaving.returncode == 143 and "Traceback" not in logged, logged
    assert output(heir) == "[1, 2, 3, 4]"


def test_handler_is_installed_only_in_place_of_the_default_action(start):
    source = f"""
        def show():
            print(getattr(signal.getsignal(signal.SIGTERM), "name", "handler"))
        def consume():
            {BLOCK}
                show()
        with zc.Bus("f") as bus, bus.subscribe("orders"):
            show()
        thread = threading.Thread(target=consume)
        thread.start()
        thread.join()
        {BLOCK}
            if os.fork() == 0:
                show()
                os._exit(0)
            os.wait()
            show()
        show()
        {BLOCK}
            signal.signal(signal.SIGTERM, lambda *_: print("own"))
        {BLOCK}
            signal.raise_signal(signal.SIGTERM)
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        consume()
    """
    assert output(start(source)).split() == ["handler", "SIG_DFL", "SIG_DFL", "handler", "SIG_DFL", "own", "SIG_IGN"]


def test_wait_returns_at_sigterm_and_a_second_one_ends_the_process(start):
    """The wait begins before the block, and ends inside it. A later wait returns at once."""
    program = start("""
        async def main():
            async with zc.AsyncBus("f") as bus:
                waiting = asyncio.create_task(bus.wait())
                await asyncio.sleep(0)
                async with bus.subscribe("orders", queue="packers"):
                    signal.raise_signal(signal.SIGTERM)
                    await waiting
                    await bus.wait()
                    print("waited")
                    signal.raise_signal(signal.SIGTERM)
                    await asyncio.sleep(40)
        asyncio.run(main())
    """)
    assert (program.communicate()[0], program.returncode) == ("waited\n", -signal.SIGTERM)


def test_second_sigterm_ends_a_blocked_event_loop(start):
    program = start("""
        async def main():
            async with zc.AsyncBus("f") as bus, bus.subscribe("orders", queue="packers"):
                signal.raise_signal(signal.SIGTERM)
                print("first")
                signal.raise_signal(signal.SIGTERM)
        asyncio.run(main())
    """)
    assert (program.communicate()[0], program.returncode) == ("first\n", -signal.SIGTERM)


WORKER = """
    def pack(order):
        time.sleep(0.1)
        print(order.value)
"""
WORKERS = {
    "block": """
    with zc.Bus("f") as bus:
        bus.on("orders", pack, queue="packers")
        for number in range(5):
            bus.publish("orders", number)
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(40)
    """,
    "no block": """
    bus = zc.Bus("f")
    bus.on("orders", pack, queue="packers")
    for number in range(5):
        bus.publish("orders", number)
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(40)
    """,
    **{
        name: f"""
    async def main():
        async with zc.AsyncBus("f") as bus:
            await {registration}(bus.on("orders", pack, queue="packers"))
            for number in range(5):
                await bus.publish("orders", number)
            os.kill(os.getpid(), signal.SIGTERM)
            await asyncio.sleep(40)
    asyncio.run(main())
    """
        for name, registration in {"main task": "", "ended task": "asyncio.create_task"}.items()
    },
}


@pytest.mark.parametrize("worker", WORKERS)
def test_a_handler_finishes_its_messages_outside_of_wait(start, worker):
    program = start(WORKER + WORKERS[worker])
    printed, logged = program.communicate()
    assert (printed.split(), program.returncode) == (list("01234"), 143), logged
    assert "Traceback" not in logged


TERMINATING = """
    from concurrent.futures import ThreadPoolExecutor
    def terminate():
        signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)
    def terminate_and_stay():
        terminate()
        while True:  # Python misses a signal that arrives just before it waits for a lock, until another one comes
            time.sleep(0.05)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
    signal.signal(signal.SIGUSR1, lambda *_: None)
    def terminate_when_closed():
        try:
            while pool.submit(time.sleep, 0):
                time.sleep(0.01)
        except RuntimeError:
            terminate_and_stay()
"""
AFTER_MAIN = {
    "thread": "threading.Thread(target=lambda: (threading.main_thread().join(), terminate_and_stay())).start()",
    "pool": "pool = ThreadPoolExecutor(); pool.submit(terminate_when_closed)",
    "exit handler": "atexit.register(terminate)",
    "close": "bus.on('orders', terminate_in_close, queue='clerks')",
}


@pytest.mark.parametrize("waits_for", AFTER_MAIN)
def test_sigterm_after_the_end_of_the_main_thread_finishes_the_messages(start, waits_for):
    source = f"""
    from zmqcluster.program.host.node_host import HOST
    def terminate_in_close(order):
        while not HOST.is_exiting:
            time.sleep(0.01)
        if order.value == 0:
            terminate()
    sys.stdout = open(1, "w")  # with a buffer
    bus = zc.Bus("f")
    bus.on("orders", pack, queue="packers")
    {AFTER_MAIN[waits_for]}
    for number in range(5):
        bus.publish("orders", number)
    """
    program = start(WORKER + TERMINATING + source)
    printed, logged = program.communicate()
    assert (printed.split(), program.returncode, logged) == (list("01234"), 143, "")


@pytest.mark.parametrize("waits_for", ["thread", "pool"])
def test_sigterm_while_python_waits_for_threads_runs_the_exit_functions(start, waits_for):
    source = f"""
    atexit.register(print, "last")
    bus = zc.Bus("f")
    bus.on("orders", pack, queue="packers")
    atexit.register(bus.publish, "orders", 7)
    {AFTER_MAIN[waits_for]}
    """
    program = start(WORKER + TERMINATING + source)
    printed, logged = program.communicate()
    assert (printed.split(), program.returncode, logged) == (["7", "last"], 143, "")


def test_sigterm_in_a_forked_child_does_not_run_the_exit_functions_of_its_parent(start):
    source = f"""
    import multiprocessing
    def work():
        zc.Bus("f").on("orders", pack, queue="packers")
        {AFTER_MAIN["thread"]}
    atexit.register(print, "parent")
    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    child.join()
    print(child.exitcode)
    """
    printed, logged = start(WORKER + TERMINATING + source).communicate()
    assert (printed.split(), logged) == (["143", "parent"], "")


def test_a_publisher_stays_for_the_tasks_that_a_consumer_returns(start):
    first = start(f"""
        {BLOCK}
            print("ready")
            time.sleep(40)
    """)
    publisher = start("""
        with zc.Bus("f") as bus:
            for number in range(2):
                bus.publish("orders", number, wait=True, queue="packers")
            print("ready")
            time.sleep(40)
    """)
    heir = start("""
        with zc.Bus("f") as bus, bus.subscribe("orders", queue="packers") as orders:
            print("ready")
            print([orders.get(20).value for _ in range(2)])
    """)
    publisher.terminate()
    first.terminate()
    assert output(heir) == "[0, 1]"
    assert publisher.wait() == 143


def test_without_a_block_the_default_action_returns_after_wait_and_after_the_close(start):
    source = """
        def show():
            print(getattr(signal.getsignal(signal.SIGTERM), "name", "handler"))
        def interrupt_wait():
            while signal.getsignal(signal.SIGINT) is signal.default_int_handler:
                time.sleep(0.01)
            os.kill(os.getpid(), signal.SIGINT)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        bus = zc.Bus("f")
        bus.on("orders", print)
        show()
        bus.on("orders", print, queue="packers")
        show()
        bus.close()
        show()
        bus = zc.Bus("f")
        bus.on("orders", print, queue="packers")
        threading.Thread(target=interrupt_wait).start()
        bus.wait()
        show()
    """
    assert output(start(source)).split() == ["SIG_DFL", "handler", "SIG_DFL", "SIG_DFL"]


@pytest.mark.parametrize(("number", "error_type"), [("SIGINT", "KeyboardInterrupt"), ("SIGTERM", "SystemExit")])
def test_the_close_learns_which_signal_has_ended_the_wait_for_tasks(start, number, error_type):
    """Only after Ctrl-C does the close give up within seconds."""
    program = start(f"""
        from zmqcluster.bus.lifecycle.attachment import BusAttachment
        async def wait_for_tasks(*_):
            os.kill(os.getpid(), signal.{number})
            await asyncio.sleep(40)
        BusAttachment.wait_for_tasks = wait_for_tasks
        BusAttachment.on_block_ended = lambda _, error_type: print(error_type.__name__)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        with zc.Bus("f") as bus:
            bus.on("orders", lambda _: None, queue="packers")
            bus.publish("orders", 1, wait=True, queue="packers")
    """)
    assert program.communicate()[0].split() == [error_type]


@pytest.mark.parametrize(
    "use", ['bus.on("orders", print, queue="packers"); fork()', 'bus.on("go", fork); publish_in_wait(); bus.wait()']
)
def test_child_that_is_terminated_during_its_fork_ends(start, use):
    """As by ``terminate`` right after ``start``. Python would ignore the exception of a handler in a hook of a fork."""
    source = f"""
        import contextlib
        def fork(_=None):
            if os.fork() == 0:
                os._exit(0)
            print(os.waitstatus_to_exitcode(os.wait()[1]))
            bus.close()
        def publish_in_wait():
            def publish():
                while signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
                    time.sleep(0.01)
                bus.publish("go", None)
            threading.Thread(target=publish).start()
        bus = zc.Bus("f")
        from zmqcluster.support import forks
        @contextlib.contextmanager
        def terminate_child(parent=os.getpid()):
            yield
            if os.getpid() != parent:
                signal.raise_signal(signal.SIGTERM)
        forks.guard_forks(forks.ForkStage.TASK, terminate_child)  # the first guard that a child leaves
        {use}
    """
    assert output(start(source)) == str(-signal.SIGTERM)


# --- SIGTERM at any moment. For other moments, set ``SIGTERM_SEEDS="1 2 3"``.

SEEDS = [int(seed) for seed in os.environ.get("SIGTERM_SEEDS", "1").split()]
TASKS_COUNT = 60
WORK = """
    def work(task):
        time.sleep(0.005)
        os.write(1, b"%d " % task.value)
    async def awork(task):
        await asyncio.sleep(0.005)
        os.write(1, b"%d " % task.value)
    async def in_block(read):
        async with zc.AsyncBus("f") as bus:
            await read(bus)
    async def loop(bus):
        async with bus.subscribe("tasks", queue="workers") as tasks:
            async for task in tasks:
                await awork(task)
    async def handle(bus):
        await bus.on("tasks", awork, queue="workers")
        await bus.wait()
    print("ready")
"""
JOIN = 'with zc.Bus("f") as bus, bus.subscribe("tasks", queue="workers") as tasks:'
READERS = {
    "loop": f"{JOIN} [work(task) for task in tasks]",
    "get": f"{JOIN} [work(tasks.get()) for _ in range({TASKS_COUNT + 1})]",
    "handler": 'with zc.Bus("f") as bus: bus.on("tasks", work, queue="workers"); threading.Event().wait()',
    "async loop": "asyncio.run(in_block(loop))",
    "async loops": "asyncio.run(in_block(lambda bus: asyncio.gather(loop(bus), loop(bus))))",
    "async handler": "asyncio.run(in_block(handle))",
}
VENTILATOR = """
    with zc.Bus("f") as bus:
        bus.subscribers("tasks", min_count=2, timeout_s=20)
        threading.Timer({delay_s}, os.kill, ({pid}, signal.SIGTERM)).start()
        for number in range({count}):
            bus.publish("tasks", number, wait=True, queue="workers")
"""


def run_batch(start, reader, seed, python=NEW):
    """Terminate one of two workers. Return the tasks that they have finished, and the log of the ventilator."""
    stopped = start(f"{WORK}    {READERS[reader]}")
    staying = start(f"{WORK}    {READERS['loop']}")
    delay_s = Random(f"{reader} {seed}").uniform(0, 0.15)
    ventilator = start(VENTILATOR.format(delay_s=delay_s, pid=stopped.pid, count=TASKS_COUNT), python=python)
    report = ventilator.communicate()[1]
    staying.terminate()
    finished = []
    for worker in (stopped, staying):
        printed, logged = worker.communicate()
        assert worker.returncode in (0, 143) and "Traceback" not in logged, logged
        finished += map(int, printed.split())
    assert (ventilator.returncode != 0) == ("NoConnectionError" in report), report
    return sorted(finished), report


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("reader", READERS)
def test_at_any_moment_each_task_is_finished_or_reported_to_its_publisher(start, reader, seed):
    """Only the work on a message from ``get`` is interrupted."""
    finished, report = run_batch(start, reader, seed)
    if reader == "get" and "NoConnectionError" in report:
        assert "up to 1 messages with wait=True are lost" in report
        assert len(set(finished)) == len(finished) >= TASKS_COUNT - 1
    else:
        assert finished == list(range(TASKS_COUNT)) and "NoConnectionError" not in report, report


@needs_release
def test_a_loop_finishes_the_task_of_a_publisher_of_the_last_release(start):
    finished, report = run_batch(start, "loop", SEEDS[0], python=OLD)
    assert finished == list(range(TASKS_COUNT)) and "NoConnectionError" not in report, report


INTERRUPTIONS = {
    "get": "tasks.get(); signal.raise_signal(signal.SIGTERM)",
    "deadline": "[(signal.raise_signal(signal.SIGTERM), time.sleep(40)) for _ in tasks]",
    "exception": "[1 / 0 for _ in tasks]",
}


@pytest.mark.parametrize("cause", INTERRUPTIONS)
def test_a_publisher_learns_of_an_interrupted_task(start, cause):
    """The group has another consumer, so the gap alone would leave the publisher unaware."""
    start("""
        with zc.Bus("f") as bus, bus.subscribe("other", queue="workers"):
            print("ready")
            bus.wait()
    """)
    start(f"""
        with zc.Bus("f", shutdown_s=2) as bus, bus.subscribe("tasks", queue="workers") as tasks:
            print("ready")
            {INTERRUPTIONS[cause]}
    """)
    publisher = start('with zc.Bus("f") as bus: bus.publish("tasks", 1, wait=True, queue="workers")')
    logged = publisher.communicate()[1]
    assert "up to 1 messages with wait=True are lost" in logged and "NoConnectionError" in logged, logged
