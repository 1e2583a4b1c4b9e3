"""A program opens a Bus for each call: its stopped nodes are freed, with few collections."""

import pytest

from tests.support.bus.scripts import Start, output


@pytest.mark.parametrize("threshold", [2_000, 1_000_000])
def test_stopped_nodes_do_not_pile_up(start: Start, threshold: int) -> None:
    source = f"""
        import gc
        gc.set_threshold({threshold})
        counts = []
        for _ in range(30):
            with zc.Bus("f") as bus:
                bus.publish("n", 1)
            counts.append(sum(type(each).__name__ == "SharedNode" for each in gc.get_objects()))
        print(max(counts))
    """
    assert int(output(start(source))) <= 15


@pytest.mark.parametrize(
    ("preparation", "collections_max"),
    [
        pytest.param("", 10, id="closed Buses that are kept"),
        pytest.param("data = b'x' * 250_000_000", 1, id="large program"),
        pytest.param("gc.disable()", 0, id="disabled"),
        pytest.param("gc.set_threshold(0)", 0, id="no threshold"),
    ],
)
def test_collections_are_rare(start: Start, preparation: str, collections_max: int) -> None:
    source = f"""
        import gc, threading
        gc.set_threshold(1_000_000)
        {preparation}
        threads, kept = [], []
        def record(phase, _):
            if phase == "start":
                threads.append(threading.current_thread())
        gc.callbacks.append(record)
        for _ in range(20):
            with zc.Bus("f") as bus:
                kept.append(bus)
        gc.callbacks.remove(record)
        assert threading.main_thread() not in threads
        print(len(threads))
    """
    assert int(output(start(source))) <= collections_max


def test_finalizer_may_wait_for_a_lock_of_the_caller_and_ends_before_the_exit(start: Start) -> None:
    source = """
        import gc, threading
        gc.set_threshold(1_000_000)
        lock, has_begun = threading.Lock(), threading.Event()
        class Cycle:
            def __init__(self):
                self.itself = self
            def __del__(self):
                has_begun.set()
                with lock:
                    time.sleep(0.5)
                print("finalized")
        with lock:
            Cycle()
            while not has_begun.is_set():
                with zc.Bus("f") as bus:
                    bus.publish("n", 1)
    """
    assert output(start(source)) == "finalized"
