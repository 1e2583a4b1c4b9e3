"""Settings of all property tests."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.support.ci_part import keep_part

# A busy machine makes an example slow, not wrong. CI tries the same ones each time: what is found by chance is found by
# whoever runs the tests at home.
settings.register_profile(
    "busy", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize="CI" in os.environ
)
settings.load_profile("busy")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    keep_part(Path(__file__).parent, config, items)
