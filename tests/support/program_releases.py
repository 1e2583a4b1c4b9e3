"""Releases of a program in one interpreter: each is a module made from text, and the classes of the last are gone."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Any

import pytest

from zmqcluster.durable.jobs import replay
from zmqcluster.durable.jobs.fingerprints import Release
from zmqcluster.durable.state import fields
from zmqcluster.native import declarations, message_types, notes

PACKAGE = "released_shop"
IMPORTS = """
import dataclasses, enum, threading, typing
from dataclasses import InitVar, dataclass, field
from datetime import datetime
from typing import Any, ClassVar, NamedTuple
from uuid import UUID, uuid4
import pydantic
from pydantic import BaseModel, Field
import zmqcluster as zc
"""


class Releases:
    """Call it with the source of the next release."""

    def __call__(self, source: str, module: str = "models", *, is_lazy: bool = False) -> Any:
        self.forget()
        return self.add(source, module, is_lazy=is_lazy)

    def add(self, source: str, module: str, *, is_lazy: bool = False) -> Any:
        """Add a module to the present release. ``is_lazy``: with ``from __future__ import annotations``."""
        made = sys.modules[f"{PACKAGE}.{module}"] = ModuleType(f"{PACKAGE}.{module}")
        future = "from __future__ import annotations" if is_lazy else ""
        exec(compile(future + IMPORTS + source, f"<{module}>", "exec", dont_inherit=True), vars(made))
        return made

    def forget(self) -> None:
        declarations.find_by_class(Releases)  # which reads the annotations that wait
        for cls in [each for each in message_types.MESSAGE_TYPES if each.__module__.startswith(PACKAGE)]:
            tag = message_types.MESSAGE_TYPES.pop(cls).tag
            message_types.COMPILED_TYPES.pop(cls, None)
            message_types.MESSAGE_TYPES_BY_TAG.pop(tag, None)
            message_types.COMPILED_TYPES_BY_TAG.pop(tag, None)
        for classes in (*declarations._in_order(), declarations._of_stores):
            for cls in [each for each in classes.declared if each.__module__.startswith(PACKAGE)]:
                del classes.declared[cls]
            classes.moved.clear()
            classes._open[:] = [each for each in classes._open if PACKAGE not in each[1].get("__name__", "")]
        for kind in [kind for kind, name in fields._classes.items() if name.startswith(PACKAGE)]:
            del fields._classes[kind]
        for name in [each for each in sys.modules if each.startswith(PACKAGE)]:
            del sys.modules[name]
        notes.warn_once.cache_clear()


def deploy(patch: pytest.MonkeyPatch, name: str = "next") -> None:
    """Let the attempts of jobs that begin from now on take the program's files for those of another release."""
    deployed = Release([])
    deployed.digest = name
    patch.setattr(replay, "running_release", lambda: deployed)


@pytest.fixture
def release() -> Iterator[Releases]:
    releases = Releases()
    yield releases
    releases.forget()
