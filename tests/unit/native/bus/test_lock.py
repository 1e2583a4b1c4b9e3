"""The lock of the queues of a Bus."""

import time
from concurrent.futures import ThreadPoolExecutor

from zmqcluster.core import ReentrantLock


def test_other_threads_stay_out_until_the_outermost_release():
    lock = ReentrantLock()
    total = [0]

    def add(_):
        with lock:
            with lock:
                before = total[0]
            time.sleep(0)  # lets the other threads try
            total[0] = before + 1

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(add, range(400)))
    assert total == [400]
