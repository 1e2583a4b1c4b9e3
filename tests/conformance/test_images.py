"""The animated pictures of README and docs show what the nodes do today."""

import pytest

from tests.support.repository.animated_runs import IMAGES, PICTURES, draw


@pytest.mark.parametrize("name", PICTURES)
def test_picture_is_that_of_its_seed(name: str) -> None:
    is_equal = (IMAGES / name).read_text() == draw(PICTURES[name])
    command = "python -m tests.support.repository.animated_runs"
    assert is_equal, f"the run has changed; draw it again, and look at it: {command}"
