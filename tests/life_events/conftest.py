import pytest

pytest.register_assert_rewrite("tests.life_events.events", "tests.life_events.life", "tests.life_events.owned")
