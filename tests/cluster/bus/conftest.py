import pytest

from tests.support.bus.scripts import scripts


@pytest.fixture
def start(tmp_path):
    with scripts(tmp_path) as start:
        yield start
