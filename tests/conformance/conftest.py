"""The two Pythons of CI share these tests by file; each runs those with layouts in its own layout."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.ci_part import keep_part


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    keep_part(Path(__file__).parent, config, items, unless={"shards"})
