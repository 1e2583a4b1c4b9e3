"""Convert each JSON file of a folder to compressed JSON, on all cores: python batch.py SOURCE TARGET

Run it again after Ctrl-C or kill -9, and it continues with the files that are left.
"""

import gzip
import json
import multiprocessing
import os
import signal
import sys
import threading
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor
from contextlib import suppress
from pathlib import Path

from tqdm import tqdm

import zmqcluster as zc

MONTH_S = 30 * 86_400
this_thread = threading.local()


def convert(source: Path, target: Path) -> None:
    """The work, which runs in a child process. After a kill it may run again for a file, which does no harm."""
    document = json.loads(source.read_bytes())
    target.parent.mkdir(parents=True, exist_ok=True)
    target.write_bytes(gzip.compress(json.dumps(document, separators=(",", ":")).encode()))


def start_child() -> None:
    """On Ctrl-C, a child finishes its file. If the script is killed, the child exits too."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    threading.Thread(target=exit_with_parent, daemon=True).start()


def exit_with_parent() -> None:
    if parent := multiprocessing.parent_process():
        parent.join()
        os._exit(1)


def convert_in_child(source: Path, target: Path) -> None:
    """Each of the consumer's threads has a pool of one child, so a child that dies fails only its own file."""
    if not hasattr(this_thread, "pool"):
        this_thread.pool = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), start_child)
    try:
        this_thread.pool.submit(convert, source, target).result()
    except BrokenExecutor:
        del this_thread.pool  # a broken pool never recovers
        raise


def main(source: Path, target: Path) -> int:
    def handle(message: zc.Message[bytes]) -> None:
        name = os.fsdecode(message.value)
        convert_in_child(source / name, target / f"{name}.gz")

    paths = [path for path in source.rglob("*") if path.suffix.lower() == ".json" and not path.is_dir()]
    names = sorted(bytes(path.relative_to(source)) for path in paths)  # a file's name need not be valid UTF-8
    ids = [name.decode(errors="backslashreplace") for name in names]
    target.mkdir(parents=True, exist_ok=True)
    with zc.Bus("batch", store=str(target / "batch.db")) as bus, tqdm(total=len(names), unit="file") as bar:
        bus.consume("files", handle, queue="converters", concurrency=os.cpu_count() or 1, retries=2, retry_on=OSError)
        with suppress(zc.KeyReused):  # a file that an operator has removed from the queue stays out
            bus.enqueue_many("files", names, ids=ids, keep_s=MONTH_S)  # it skips the ids of earlier runs
        queue = bus.stored_queue("converters")
        failed_count = 0
        step = len(ids) // 100 + 1  # without a progress bar, one join(ids=ids) would do
        for start in range(0, len(ids), step):
            part = ids[start : start + step]
            failed_count += queue.join(ids=part).failed
            bar.update(len(part))
    print(f"{len(names)} files, {failed_count} failed")
    return 1 if failed_count else 0


if __name__ == "__main__":
    if len(sys.argv) != 3 or not Path(sys.argv[1]).is_dir():
        sys.exit(__doc__)
    try:
        sys.exit(main(Path(sys.argv[1]), Path(sys.argv[2])))
    except KeyboardInterrupt:
        sys.exit("interrupted: run the same command to continue")
