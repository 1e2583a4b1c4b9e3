"""Stored queues in scripts, threads and forked children, and beside other programs."""

import signal

import pytest

from tests.support.bus.queue_scripts import DATABASES, await_value, next_line, query
from tests.support.bus.scripts import output
from tests.support.releases import OLD, needs_release

pytestmark = pytest.mark.cluster

MEMBER = """
    bus = zc.Bus("f")
    bus.consume("work", lambda message: print(message.value), queue="q")
    bus.enqueue("work", "ready")
    bus.wait()
"""
# The close of a script waits only briefly for its connections, which may take longer on a busy machine.
PATIENT = """
    from zmqcluster.bus.lifecycle import attachment
    from zmqcluster.network.discovery import node_entries
    from zmqcluster.network.discovery.protocol import dial_plan
    attachment.OFFERS_S = 30
    dial_plan.PATIENCE_MS = node_entries.SUSPENDED_MS = 30_000
"""
PRODUCER = """
    import multiprocessing
    from concurrent.futures import ThreadPoolExecutor
    forking = multiprocessing.get_context("fork")
    bus = zc.Bus("f")
    def put(number):
        bus.enqueue("work", number)
    def put_in_pool(numbers):
        with forking.Pool(2) as pool:
            pool.map(put, numbers)
"""
PRODUCERS = {
    "threads": "list(ThreadPoolExecutor(8).map(put, range(20)))",
    "pool": "put(0); put_in_pool(range(1, 19)); put(19)",
    "pool in a function": """
        is_done = threading.Event()
        def split(message):
            put_in_pool(range(20))
            is_done.set()
        bus.consume("batches", split, queue="splitters")
        bus.enqueue("batches", 1)
        is_done.wait()
    """,
    "forks during commits": """
        is_done = threading.Event()
        def keep_committing():
            while not is_done.is_set():
                bus.enqueue("other", 1)
        bus.enqueue("other", 1)
        threading.Thread(target=keep_committing).start()
        put_in_pool(range(10))
        put_in_pool(range(10, 20))
        is_done.set()
    """,
}


@pytest.mark.parametrize("database", DATABASES)
def test_short_script_wakes_an_idle_member(queues):
    member = queues.start(MEMBER)
    for source in ("zc.Bus('f').enqueue('work', 1)", "asyncio.run(zc.AsyncBus('f').enqueue('work', 1))"):
        assert queues.start(PATIENT, source).communicate() == ("", "")
        assert next_line(member) == "1"


def test_short_script_wakes_a_member_that_connects_only_during_its_close(queues):
    member = queues.start(MEMBER)
    await_value(queues.tasks, [])
    member.send_signal(signal.SIGSTOP)
    source = f"""
        meet = attachment.meet
        async def thaw_and_meet(*arguments):
            os.kill({member.pid}, {signal.SIGCONT})
            await meet(*arguments)
        attachment.meet = thaw_and_meet
        zc.Bus("f").enqueue("work", 1)
    """
    output(queues.start(PATIENT, source))
    assert next_line(member) == "1"


@pytest.mark.parametrize("database", DATABASES)
@pytest.mark.parametrize("case", PRODUCERS)
def test_each_message_of_threads_and_children_runs_once(queues, case):
    member = queues.start(MEMBER)
    output(queues.start(PRODUCER, PRODUCERS[case]))
    assert sorted(int(next_line(member)) for _ in range(20)) == list(range(20))
    await_value(queues.tasks, [])


@pytest.mark.always
def test_child_loses_nothing_after_its_parent_has_closed_the_file(queues):
    """That close deletes the index of the log, which an inherited connection would still have mapped."""
    source = """
        is_reopened = forking.Event()
        def put_later():
            is_reopened.wait()
            zc.Bus("f").enqueue("work", 1, id="child")
        child = forking.Process(target=put_later)
        with bus:
            bus.enqueue("work", 1, id="first")
            child.start()
        with bus:
            bus.enqueue("work", 1, id="second")
            is_reopened.set()
            child.join()
            bus.enqueue("work", 1, id="last")
    """
    output(queues.start(PRODUCER, source))
    assert queues.ids() == ["first", "second", "child", "last"]


def test_child_that_is_forked_during_a_commit_of_the_store_can_enqueue(queues):
    source = """
        from zmqcluster.stores.sqlite import SqliteStore
        has_begun, is_forking = threading.Event(), threading.Event()
        os.register_at_fork(before=is_forking.set)
        def write_slowly(connection):
            has_begun.set()
            is_forking.wait()
            time.sleep(0.1)
        async def main():
            store = SqliteStore(STORE)
            await store._executor.write(write_slowly)
            await store.close()
        threading.Thread(target=asyncio.run, args=[main()]).start()
        has_begun.wait()
        put_in_pool([1])
    """
    output(queues.start(PRODUCER, source))
    assert len(queues.ids()) == 1


@pytest.mark.parametrize("database", DATABASES)
def test_child_that_is_forked_during_the_first_import_can_enqueue(queues):
    source = """
        has_begun, is_forking = threading.Event(), threading.Event()
        def import_slowly(event, arguments):
            if event == "import" and arguments[0] == "zmqcluster.bus.stored_queues.appender":
                has_begun.set()
                is_forking.wait()
                time.sleep(0.1)
        bus.publish("state", "on")
        os.register_at_fork(before=is_forking.set, after_in_child=lambda: signal.alarm(30))
        sys.addaudithook(import_slowly)
        threading.Thread(target=put, args=[0]).start()
        has_begun.wait()
        child = forking.Process(target=put, args=[1])
        child.start()
        child.join()
    """
    output(queues.start(PRODUCER, source))
    assert len(queues.ids()) == 2


def test_producer_of_another_store_fails_and_the_member_warns_once(queues):
    member = queues.start(MEMBER)
    for _ in range(2):
        producer = queues.start("os.environ['ZMQCLUSTER_STORE'] += '2'; zc.Bus('f').enqueue('work', 1)")
        assert "consumes from another store" in producer.communicate()[1]
        assert producer.returncode == 1
    member.terminate()
    printed, logged = member.communicate()
    assert printed == ""
    assert logged.count("uses another store") == 1


def test_queue_is_forwarded_to_another_store_without_duplicates(queues):
    """As in "Moving to another store" of the manual."""
    source = """
        is_done = threading.Event()
        def forward(m):
            new_bus.enqueue(m.topic, m.value, m.headers, id=m.id)
            if m.id == "late":
                is_done.set()
        with zc.Bus("f") as new_bus, zc.Bus("f", store=os.environ["ZMQCLUSTER_STORE"] + "2") as old_bus:
            new_bus.enqueue("work", 1, id="copied")
            old_bus.enqueue("work", 1, id="copied")
            old_bus.enqueue("work", 2, id="late")
            old_bus.consume("work", forward, int, queue="q")
            is_done.wait()
    """
    output(queues.start(source))
    assert sorted(queues.ids()) == ["copied", "late"]


@pytest.mark.parametrize("database", ["sqlite"])
def test_exit_publishes_the_copies_whose_announcement_was_deferred(queues):
    subscriber = queues.start("""
        with zc.Bus("f") as bus, bus.subscribe("work") as messages:
            print("ready")
            print([messages.get().value for _ in range(5)])
    """)
    producer = """
        from zmqcluster.bus.stored_queues import appender, group_commit
        group_commit.INTERVAL_S = appender.PAUSE_S_MIN = 3600
        bus = zc.Bus("f")
        bus.subscribers("work", min_count=1, timeout_s=60)
        for number in range(5):
            bus.enqueue("work", number)
    """
    output(queues.start(producer))
    assert output(subscriber) == "[0, 1, 2, 3, 4]"


@needs_release
def test_bus_of_the_last_release_gets_the_copy_and_logs_nothing(queues, start):
    source = """
        with zc.Bus("f") as bus, bus.subscribe("work") as messages:
            print("ready")
            print(messages.get().value, messages.get().value)
    """
    old = start(source, python=OLD)
    queues.start(MEMBER)
    output(queues.start("zc.Bus('f').enqueue('work', 1)"))
    assert old.communicate() == ("ready 1\n", "")


@pytest.mark.parametrize("database", ["postgres"])
def test_all_queues_of_a_node_share_two_connections(queues):
    queues.start("""
        from concurrent.futures import ThreadPoolExecutor
        buses = [zc.Bus(scope) for scope in "abc"]
        for bus in buses:
            for queue in "xyz":
                bus.consume("work", lambda message: None, queue=queue, concurrency=4)
        list(ThreadPoolExecutor(8).map(lambda bus: bus.enqueue("work", 1), buses * 10))
        print("ready")
        bus.wait()
    """)
    await_value(queues.tasks, [])
    ours = "datname = current_database() AND application_name = 'zmqcluster'"
    assert query(queues.store, f"SELECT count(*) FROM pg_stat_activity WHERE {ours}") == [(2,)]


def test_busy_queues_do_not_starve_durable_workers_of_their_file(queues):
    busy = """
        bus = zc.Bus("f")
        bus.consume("work", lambda message: None, queue="q")
        print("ready")
        while True:
            bus.enqueue("work", 1)
    """
    donors = """
        class Donor(zc.GenServer, durable="donors"):
            total: int = 0
            @zc.call
            def give(self) -> int:
                self.total += 1
                return self.total
        async def main():
            await zc.Supervisor.start_link([donors := zc.Workers(Donor)])
            print(max([await donors["aisha"].give() for _ in range(50)]))
        zc.run(main, store=STORE)
    """
    programs = [queues.start(busy) for _ in range(3)]
    assert output(queues.start(donors)) == "50"
    assert [program.poll() for program in programs] == [None] * 3
