"""Runs commands on stores in memory, which are named as files are, and on real ones."""

from __future__ import annotations

import json
from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest

from tests.support.durable.accounts import KIND, do_business, run_accounts
from zmqcluster.__main__ import main
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.open_store import open_store
from zmqcluster.tools.commands import chosen_store


class Terminal:
    """``stores["old"]`` has the result of ``do_business``. Other plain words name empty stores."""

    def __init__(self, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, folder: Path) -> None:
        self.stores: dict[str, Any] = defaultdict(MemoryStore)
        self.out = self.err = ""
        self._capsys = capsys
        monkeypatch.chdir(folder)
        monkeypatch.setattr(
            chosen_store, "open_store", lambda name: self.stores[name] if name.isalpha() else open_store(name)
        )
        run_accounts(self.stores["old"], do_business)

    def run(self, *arguments: str, store: str = "old") -> int:
        self._capsys.readouterr()
        code = main([*arguments, "--store", store])
        self.out, self.err = self._capsys.readouterr()
        return code

    def lines(self, *arguments: str, store: str = "old") -> list[dict[str, Any]]:
        assert self.run(*arguments, store=store) == 0, self.err
        return [json.loads(line) for line in self.out.split("\n") if line]

    def export(self, store: str = "old") -> list[dict[str, Any]]:
        return self.lines("states", KIND, "--all", store=store)

    def load(self, lines: list[dict[str, Any]], store: str = "new") -> int:
        Path("export.jsonl").write_text("".join(f"{json.dumps(line)}\n" for line in lines))
        return self.run("states", "--import", "export.jsonl", store=store)
