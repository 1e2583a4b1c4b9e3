"""SIGTERM leaves the block of a queue group's subscription, and still ends the program."""

import signal

import pytest

from tests.support.bus.scripts import output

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
    assert output(start(source)).split() == ["SIG_DFL", "SIG_DFL", "SIG_DFL", "handler", "SIG_DFL", "own", "SIG_IGN"]


def test_wait_returns_at_sigterm_and_leaves_the_next_one_to_the_block(start):
    """The wait begins before the block, and ends inside it."""
    program = start("""
        async def main():
            async with zc.AsyncBus("f") as bus:
                waiting = asyncio.create_task(bus.wait())
                await asyncio.sleep(0)
                async with bus.subscribe("orders", queue="packers"):
                    signal.raise_signal(signal.SIGTERM)
                    await waiting
                    asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGTERM)
                    await bus.wait()
                    print("waited")
                    signal.raise_signal(signal.SIGTERM)
                    await asyncio.sleep(40)
        asyncio.run(main())
    """)
    assert (program.communicate()[0], program.returncode) == ("waited\n", 143)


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
