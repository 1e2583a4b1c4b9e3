"""Keeps a test of pytest, and the programs and commands that it starts, away from the program's real store."""

import os
import sys
from pathlib import Path

from zmqcluster.errors import UsageError
from zmqcluster.program.settings import find_settings
from zmqcluster.stores.open_store import COPIES
from zmqcluster.stores.store_address import looks_like_address, sqlite_path, without_password
from zmqcluster.support.pytest_run import PYTEST_RUNS, STORE_VARIABLE, PytestRun, inherited_run

IN_TEST = (
    "this test would use the program's real store, {store!r}, so the node was not started. Take the fixture `node`, "
    "which has a store in memory. If that store is meant for tests, name it in the test or in a fixture: "
    "monkeypatch.setenv({variable!r}, ...), and leave that variable unset in the shell"
)
IN_SUBPROCESS = (
    "a test has started this program, which would use the real store, {store!r}. That store was not opened. Name a "
    "store in the test or in a fixture: monkeypatch.setenv({variable!r}, str(tmp_path / 'test.db')), and leave that "
    "variable unset in the shell"
)


def check_store_of_node(store: object, code_file: str | None) -> None:
    """Raise UsageError if a node would use a store that the running test has not chosen."""
    if not PYTEST_RUNS:
        check_store_of_subprocess(store, code_file)
    elif (address := _unchosen_address(store, PYTEST_RUNS[-1])) is not None:
        raise UsageError(IN_TEST.format(store=without_password(address), variable=STORE_VARIABLE))


def check_store_of_subprocess(store: object, code_file: str | None = None) -> None:
    """Raise UsageError if a test has started this program or command, and has not chosen the store.

    Args:
        code_file: the file whose code has passed ``store=``; None if the store is a setting.
    """
    run = inherited_run()
    address = None if run is None else _unchosen_address(store, run)
    if run is None or address is None or address in {each.removeprefix("--store=") for each in sys.argv}:
        return
    is_url = _file_of(address) is None
    if not is_url or address == run.store_variable or not _is_written_by_test(address, code_file, run):
        raise UsageError(IN_SUBPROCESS.format(store=without_password(address), variable=STORE_VARIABLE))


def _unchosen_address(store: object, run: PytestRun) -> str | None:
    """Return the address of a database, unless it is a temporary file or the test has put it into the variable."""
    if not isinstance(store, str | os.PathLike) or store == COPIES:
        return None
    address: str = os.fspath(store)
    file = _file_of(address)
    is_variable_of_test = address == os.getenv(STORE_VARIABLE) != run.store_variable
    return None if is_variable_of_test or (file is not None and _is_temporary(file, run)) else address


def _file_of(address: str) -> Path | None:
    name = sqlite_path(address) or address
    return None if looks_like_address(name) else Path(name).expanduser()


def _is_written_by_test(address: str, code_file: str | None, run: PytestRun) -> bool:
    """Whether the address stands in a settings file or a script that the test has generated."""
    setting = find_settings().get("store")
    if setting is not None and setting.value == address and os.path.isfile(setting.source):
        return _is_temporary(Path(setting.source), run)
    script = code_file or sys.argv[0]  # a manage.py passes on the settings of its project
    return script in ("<string>", "<stdin>") or (os.path.isfile(script) and _is_temporary(Path(script), run))


def _is_temporary(file: Path, run: PytestRun) -> bool:
    """The project itself may be in the temporary directory, as in CI, so its files do not count."""
    path = file.resolve()
    if run.basetemp is not None and path.is_relative_to(run.basetemp):
        return True
    return path.is_relative_to(run.temporary) and not path.is_relative_to(run.project)
