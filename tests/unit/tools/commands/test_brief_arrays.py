"""The short forms of numpy's values in the output of ``tap``."""

import numpy as np
import pytest

from zmqcluster.tools.commands.tap_lines import STRUCT_CODES, with_brief_arrays


def readable(array: np.ndarray) -> dict[str, object]:
    return {"$class": "numpy.ndarray", "dtype": array.dtype.str, "shape": list(array.shape), "bytes": array.tobytes()}


@pytest.mark.parametrize("order", "<>")
@pytest.mark.parametrize("dtype", STRUCT_CODES)
def test_array_of_numbers_shows_its_first_items(order: str, dtype: str) -> None:
    array = np.arange(-3, 97).astype(order + dtype).reshape(4, 25)
    brief = {"$class": "numpy.ndarray", "dtype": array.dtype.str, "shape": [4, 25], "first": array[0, :6].tolist()}
    assert with_brief_arrays({"images": [readable(array)]}) == {"images": [brief]}


@pytest.mark.parametrize("array", [np.zeros(0), np.array(["text"]), np.zeros(9, "M8[s]")], ids=["empty", "str", "date"])
def test_other_array_shows_only_dtype_and_shape(array: np.ndarray) -> None:
    assert list(with_brief_arrays(readable(array))) == ["$class", "dtype", "shape"]


def test_scalar_is_its_number() -> None:
    assert with_brief_arrays({"$class": "numpy.float32", "dtype": "<f4", "bytes": np.float32(0.5).tobytes()}) == 0.5
