import pytest

from tests.support.bus.scripts import scripts


@pytest.fixture
def start(tmp_path):
    with scripts(tmp_path) as start:
        yield start


@pytest.fixture
def database():
    """That of ``queues``, unless the test has a parameter of this name."""
    return "sqlite"


@pytest.fixture
def queues(start, tmp_path, database):
    from tests.support.bus.queue_scripts import QueueScripts  # it imports psycopg, which the quick tests lack

    return QueueScripts(start, tmp_path, database)
