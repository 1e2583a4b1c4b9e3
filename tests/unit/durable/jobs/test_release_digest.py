"""The digest of a release depends on the text of the program's modules, and on nothing else."""

import sys
from types import SimpleNamespace

from zmqcluster.durable.jobs.fingerprints import Release


def test_only_other_source_makes_another_release(tmp_path, monkeypatch):
    def digest_of(file_name, source, *other_modules):
        path = tmp_path / file_name
        path.write_text(source)
        monkeypatch.setitem(sys.modules, "prices", SimpleNamespace(__file__=str(path)))
        return Release(["prices", *other_modules]).digest

    monkeypatch.setitem(sys.modules, "removed", SimpleNamespace(__file__=str(tmp_path / "removed.py")))
    first = digest_of("here.py", "TAX = 1")
    assert digest_of("there.py", "TAX = 1", "asyncio", "zmqcluster.errors", "removed", "unloaded") == first
    assert digest_of("here.py", "TAX = 2") != first


def test_a_module_of_an_imported_package_counts_before_its_own_import(tmp_path, monkeypatch):
    """Such as the tasks.py of a Django app, which is the likeliest file to be rolled back."""
    for name, file_name in {"shop": "__init__.py", "shop.tasks": "tasks.py"}.items():
        (tmp_path / file_name).write_text(f"NAME = {name!r}")
        monkeypatch.setitem(sys.modules, name, SimpleNamespace(__file__=str(tmp_path / file_name)))
    good = Release(["shop"]).digest
    assert Release(["shop", "shop.tasks"]).digest == good
    (tmp_path / "tasks.py").write_text("import os; os.abort()")
    assert Release(["shop"]).digest != good
