"""The terminal in which commands run."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.tools.commands.stored_business import Terminal


@pytest.fixture
def terminal(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Terminal:
    return Terminal(capsys, monkeypatch, tmp_path)
