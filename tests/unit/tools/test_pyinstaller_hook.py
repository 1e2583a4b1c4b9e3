"""The hook for PyInstaller. tests/cluster/bus/test_large_partners.py packs a program with it."""

import pkgutil
import runpy
import tomllib
from pathlib import Path

PROJECT = Path(__file__).parents[3] / "pyproject.toml"


def test_entry_point_leads_to_the_hidden_modules_and_the_pages():
    entry_points = tomllib.loads(PROJECT.read_text(encoding="utf-8"))["project"]["entry-points"]
    [folder] = pkgutil.resolve_name(entry_points["pyinstaller40"]["hook-dirs"])()
    hook = runpy.run_path(f"{folder}/hook-zmqcluster.py")
    assert {"zmqcluster.native.cython_shared", "zmqcluster.bus.blocking", "uuid"} <= set(hook["hiddenimports"])
    assert "zmqcluster.testing.plugin" not in hook["hiddenimports"]
    assert all(Path(source).is_dir() for source, _ in hook["datas"])
