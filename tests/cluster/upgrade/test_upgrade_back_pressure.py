"""Back-pressure and queue groups between a program of this release and one of 0.10.0, in both directions."""

import pytest

from tests.support.bus.scripts import output, scripts
from tests.support.releases import NEW, OLD, needs_release

pytestmark = needs_release

in_both_directions = pytest.mark.parametrize(
    ("publisher", "subscriber"), [(NEW, OLD), (OLD, NEW)], ids=["to 0.10", "from 0.10"]
)

PICTURES_COUNT = 200  # three times what a backlog holds
PICTURES = f"""
with zc.Bus("plant") as bus:
    bus.subscribers("pictures", min_count=1, timeout_s=30)
    for number in range({PICTURES_COUNT}):
        bus.publish("pictures", (number, bytes(1_000_000)))
        time.sleep(0.002)
    bus.publish("pictures", (None, b""))
"""
RECORDER = """
numbers, gaps = [], []
with zc.Bus("plant") as bus, bus.subscribe("pictures", on_lagged=gaps.append) as pictures:
    print("ready")
    for picture in pictures:
        if picture.value[0] is None:
            break
        numbers.append(picture.value[0])
        time.sleep(0.02)
assert numbers == sorted(set(numbers))
print(len(numbers), sum(gap.count for gap in gaps))
"""
TASKS = """
with zc.Bus("plant") as bus, bus.subscribe("done") as done:
    bus.subscribers("tasks", min_count=2, timeout_s=30)
    for number in range(60):
        bus.publish("tasks", number, wait=True)
    print(sorted(done.get(30).value for _ in range(60)) == list(range(60)))
"""
WORKER = """
with zc.Bus("plant") as bus, bus.subscribe("tasks", queue="workers") as tasks:
    print("ready")
    for count, task in enumerate(tasks, 1):
        time.sleep(0.02)
        bus.publish("done", task.value)
        if count == %r:
            break
"""


def counts_of(recorder):
    return tuple(map(int, output(recorder).split()))


@in_both_directions
def test_a_slow_reader_loses_nothing(tmp_path, publisher, subscriber):
    with scripts(tmp_path) as start:
        recorder = start(RECORDER, python=subscriber)
        output(start(PICTURES, python=publisher))
        assert counts_of(recorder) == (PICTURES_COUNT, 0)


def test_a_cycle_through_the_last_release_waits_and_sends_it_no_unknown_notice(tmp_path):
    worker = """
    with zc.Bus("plant") as bus:
        bus.on("tasks", lambda task: bus.publish("results", task.value, wait=True))
        print("ready")
        bus.wait()
    """
    script = """
    from zmqcluster.bus import waiting_calls
    waiting_calls.DEADLOCK_S = 0.3
    with zc.Bus("plant") as bus, bus.subscribe("results") as results:
        bus.subscribers("tasks", min_count=1, timeout_s=30)
        sent_count = 0
        try:
            while True:
                bus.publish("tasks", bytes(1_000_000), wait=True, timeout_s=3)
                sent_count += 1
        except TimeoutError as error:
            print(type(error).__name__)
        for _ in range(sent_count):
            results.get(30)
    """
    with scripts(tmp_path) as start:
        old = start(worker, python=OLD)
        assert output(start(script)) == "TimeoutError"
        old.terminate()
        assert "decode" not in old.communicate()[1]


@pytest.mark.parametrize(
    ("publisher", "leaving", "staying"),
    [(NEW, OLD, NEW), (NEW, NEW, OLD), (OLD, NEW, OLD), (OLD, OLD, NEW)],
    ids=["0.10 leaves", "0.10 stays", "0.10 publishes and stays", "0.10 publishes and leaves"],
)
def test_a_worker_that_leaves_loses_no_task(tmp_path, publisher, leaving, staying):
    with scripts(tmp_path) as start:
        worker = start(WORKER % 2, python=leaving)
        start(WORKER % None, python=staying)
        assert output(start(TASKS, python=publisher)) == "True"
        output(worker)


def test_a_block_waits_for_a_worker_of_the_last_release(tmp_path):
    source = """
    with zc.Bus("plant") as viewer, viewer.subscribe("done") as done:
        with zc.Bus("plant") as bus:
            for number in range(60):
                bus.publish("tasks", number, wait=True, queue="workers")
        print([done.get(30).value for _ in range(60)] == list(range(60)))
    """
    with scripts(tmp_path) as start:
        start(WORKER % None, python=OLD)
        assert output(start(source)) == "True"
