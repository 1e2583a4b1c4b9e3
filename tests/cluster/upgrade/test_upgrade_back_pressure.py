"""Back-pressure and queue groups between a program of this release and one of 0.9.0, in both directions."""

import pytest

from tests.support.bus.scripts import output, scripts
from tests.support.releases import NEW, OLD, needs_release

pytestmark = needs_release

in_both_directions = pytest.mark.parametrize(
    ("publisher", "subscriber"), [(NEW, OLD), (OLD, NEW)], ids=["to 0.9", "from 0.9"]
)

PICTURES_COUNT = 200  # three times what a backlog holds
PICTURES = f"""
with zc.Bus("plant") as bus:
    bus.subscribers("pictures", min_count=%d, timeout_s=30)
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
def test_a_slow_reader_is_told_of_all_that_it_loses(tmp_path, publisher, subscriber):
    with scripts(tmp_path) as start:
        recorder = start(RECORDER, python=subscriber)
        output(start(PICTURES % 1, python=publisher))
        assert sum(counts_of(recorder)) == PICTURES_COUNT


def test_a_reader_of_this_release_loses_nothing_beside_one_of_the_last(tmp_path):
    with scripts(tmp_path) as start:
        old, new = start(RECORDER, python=OLD), start(RECORDER)
        output(start(PICTURES % 2))
        assert counts_of(new) == (PICTURES_COUNT, 0)
        assert sum(counts_of(old)) == PICTURES_COUNT


@pytest.mark.parametrize(
    ("publisher", "leaving", "staying"),
    [(NEW, OLD, NEW), (NEW, NEW, OLD), (OLD, NEW, OLD), (OLD, OLD, NEW)],
    ids=["0.9 leaves", "0.9 stays", "0.9 publishes and stays", "0.9 publishes and leaves"],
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
