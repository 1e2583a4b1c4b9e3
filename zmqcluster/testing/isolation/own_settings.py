"""The settings that a test has set itself, as opposed to those of the shell, the project and the application.

A variable counts by who wrote it, not by when: an application that a test imports may load its ``.env`` file.
"""

import os
import sys
import tomllib
from collections.abc import Callable, Mapping, MutableMapping
from contextlib import ExitStack, suppress
from pathlib import Path
from types import CodeType, FrameType
from typing import Any
from unittest.mock import patch

from zmqcluster.runtime.lazy_nodes import Callers, callers_of
from zmqcluster.support.private_names import PYTHON, private_attribute

PREFIX, FILE_VARIABLE, FILE = "ZMQCLUSTER_", "ZMQCLUSTER_CONFIG", "zmqcluster.toml"
UPDATE = MutableMapping.update.__code__  # of ``os.environ.update``
ENVIRON_MODULES = ("os", MutableMapping.update.__globals__["__name__"])  # with the methods of ``os.environ``


class OwnSettings:
    def __init__(
        self,
        patches: ExitStack,
        is_test: Callable[[Callers], bool],
        is_temporary: Callable[[Path], bool],
        shared_variables: set[tuple[str, str]],
    ) -> None:
        self._is_test, self._is_temporary = is_test, is_temporary
        self.written = set(shared_variables)
        self._foreign = set(os.environ.items())
        self._putenv = os.putenv
        patches.enter_context(patch.object(os, "putenv", self._on_putenv))

    def environment(self) -> dict[str, str]:
        """Return the variables of the test. They name its settings file, or else an empty one."""
        found = {(name, os.environ[name]) for name in os.environ if name.startswith(PREFIX)}
        has_own_file = os.path.isfile(FILE) and self._is_temporary(Path(FILE).resolve())
        return {FILE_VARIABLE: FILE if has_own_file else os.devnull, **dict(found & self.written)}

    def need_sockets(self) -> bool:
        """Whether they ask for a node that cannot run in virtual time."""
        environment = self.environment()
        found = {name.removeprefix(PREFIX).lower(): value for name, value in environment.items() if value}
        with suppress(OSError, ValueError):  # the start of the node explains what is wrong with the file
            found = tomllib.loads(Path(environment[FILE_VARIABLE]).read_text("utf-8-sig")) | found
        return bool(found.get("name") or found.get("topologies")) or str(found.get("store")).startswith("postgres")

    def _on_putenv(self, name: Any, value: Any) -> None:
        self._putenv(name, value)
        variable = os.fsdecode(name), os.fsdecode(value)
        if variable[0].startswith(PREFIX):
            (self.written if self._is_written_by_test(variable, sys._getframe(1)) else self._foreign).add(variable)

    def _is_written_by_test(self, variable: tuple[str, str], frame: FrameType) -> bool:
        while frame.f_globals.get("__name__") in ENVIRON_MODULES and frame.f_back is not None:
            if variable in self._foreign and _writes_copy(frame):
                return False
            frame = frame.f_back
        callers = callers_of(frame)
        return any(each in callers for each in _patch_functions()) or self._is_test(callers)


def _patch_functions() -> list[CodeType]:
    """Return the code with which mock and monkeypatch set a variable. They restore it with other code."""
    functions = [private_attribute(PYTHON, patch.dict, "_patch_dict")]  # its decorator calls nothing public
    if pytest := sys.modules.get("pytest"):  # Django's test runner does not need it
        functions += [pytest.MonkeyPatch.setenv, pytest.MonkeyPatch.setitem]
    return [each.__code__ for each in functions]


def _writes_copy(frame: FrameType) -> bool:
    """Whether this is ``os.environ.update`` with a copy of the whole environment, which is recognized by its PATH."""
    if frame.f_code is not UPDATE:
        return False
    argument = frame.f_locals[UPDATE.co_varnames[1]]
    return isinstance(argument, Mapping) and "PATH" in argument
