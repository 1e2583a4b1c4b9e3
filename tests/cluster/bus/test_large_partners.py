"""The Bus with PyTorch and PyInstaller, which no extra installs."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import zmqcluster as zc

pytestmark = pytest.mark.soak

TYPES = Path(__file__).parents[3] / "docs/bus/types.md"
PACKED = """
import queue, zmqcluster as zc
with zc.Bus("f", store="queues.db") as bus:
    lengths = queue.Queue()
    bus.serve("length", len)
    bus.consume("words", lambda message: lengths.put(bus.request("length", message.value)), queue="q")
    bus.enqueue("words", "four")
    print(lengths.get())
"""


def test_error_for_a_tensor_leads_to_recipes_that_work(node):
    torch = pytest.importorskip("torch")
    weights = torch.rand(2, 3, dtype=torch.bfloat16, requires_grad=True)
    tensors = [weights, weights.T, weights[:, 0], weights[:1, 0], weights[0, 0], weights[:0], weights > 0.5]
    tensors += [weights.double(), weights.to(torch.float8_e5m2), torch.tensor([1 + 2j]).conj()]
    with zc.Bus("f") as bus:
        bus.serve("echo", lambda value: value)
        for tensor in tensors:
            with pytest.raises(zc.EncodeError, match=r"types\.md#tensors") as raised:
                bus.publish("t", tensor)
            advised = eval("tensor." + re.search(r"take its (\S+),", str(raised.value))[1])
            assert bus.request("echo", advised).tolist() == tensor.tolist()

        exec(re.search(r"## Tensors.*?```python program\n(.*?)```", TYPES.read_text(encoding="utf-8"), re.S)[1], {})
        for tensor in tensors:
            copy = bus.request("echo", tensor)
            assert (copy.dtype, copy.shape, copy.tolist()) == (tensor.dtype, tensor.shape, tensor.tolist())


def test_packed_program_runs(tmp_path):
    pytest.importorskip("PyInstaller")
    (tmp_path / "app.py").write_text(PACKED, encoding="utf-8")
    checkout = Path(zc.__file__).parents[1]
    subprocess.run([sys.executable, "-m", "PyInstaller", "--paths", checkout, "app.py"], cwd=tmp_path, check=True)
    variables = os.environ | {"ZMQCLUSTER_RUN_DIR": str(tmp_path / "run")}
    assert subprocess.check_output(["dist/app/app"], cwd=tmp_path, env=variables, text=True) == "4\n"
