"""Run the fuzzer: ``python -m tests.fuzz decoder 60`` on one target for 60 s, without a target on all.

``--atheris`` guides the fuzzer by the coverage of the Python code; it needs ``pip install zmqcluster[fuzz]``. An input
that fails is written to ``tests/fuzz/corpus/<target>/found-<hash>``: commit it together with the fix.
"""

from __future__ import annotations

import argparse
import hashlib
import importlib
import sys
import tempfile
import time
from collections.abc import Callable
from random import Random

from tests.fuzz.mutation import inputs
from tests.fuzz.targets import CORPUS, TARGETS

SECONDS = 30.0
INPUT_S_MAX = 1.0  # of CPU time


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("target", nargs="?", choices=[*TARGETS, "all"], default="all")
    parser.add_argument("seconds", nargs="?", type=float, default=SECONDS)
    parser.add_argument("--seed", type=int, default=time.time_ns())
    parser.add_argument("--atheris", action="store_true", help="follow the coverage; needs a target")
    parser.add_argument("--without-numpy", action="store_true", help="as on a node that cannot import numpy")
    options = parser.parse_args()
    if options.without_numpy:
        assert "numpy" not in sys.modules
        sys.modules["numpy"] = None  # type: ignore[assignment]
    if options.atheris:
        follow_coverage(options.target, options.seconds)
        return 0
    names = list(TARGETS) if options.target == "all" else [options.target]
    return max(run(name, options.seconds, options.seed) for name in names)


def run(name: str, seconds: float, seed: int) -> int:
    corpus = [path.read_bytes() for path in sorted((CORPUS / name).iterdir())]
    ends_s, count = time.monotonic() + seconds, 0
    for content in inputs(corpus, Random(seed)):
        if time.monotonic() > ends_s:
            break
        count += 1
        if not survives(name, content):
            print(f"after {count:,} inputs, seed {seed}", flush=True)  # it may depend on the earlier ones
            return 1
    print(f"{name}: {count:,} inputs, seed {seed}, no finding", flush=True)
    return 0


def survives(name: str, content: bytes) -> bool:
    try:
        # An input is slow if it is so twice: the first run may import modules.
        is_slow = all(cpu_s_of(name, content) > INPUT_S_MAX for _ in range(2))
        assert not is_slow, f"it takes more than {INPUT_S_MAX} s"
    except Exception as error:
        path = CORPUS / name / f"found-{hashlib.blake2b(content, digest_size=6).hexdigest()}"
        path.write_bytes(content)
        print(f"{name}: {type(error).__name__}: {error}\nwritten to {path}", flush=True)
        return False
    return True


def cpu_s_of(name: str, content: bytes) -> float:
    started_s = time.process_time()
    TARGETS[name](content)
    return time.process_time() - started_s


def follow_coverage(name: str, seconds: float) -> None:
    """Run libFuzzer, which ends the process. The inputs that it keeps go into a temporary folder."""
    if name == "all":
        sys.exit("--atheris needs a target")
    atheris = importlib.import_module("atheris")
    atheris.instrument_all()
    target: Callable[[bytes], None] = TARGETS[name]
    kept = tempfile.mkdtemp(prefix=f"zmqcluster-fuzz-{name}-")
    limits = [f"-max_total_time={int(seconds)}", "-max_len=4096", f"-artifact_prefix={CORPUS / name}/found-"]
    atheris.Setup([sys.argv[0], *limits, kept, str(CORPUS / name)], target)
    atheris.Fuzz()


if __name__ == "__main__":
    sys.exit(main())
