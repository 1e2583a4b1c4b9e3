"""Wire names of classes and functions: ``module:qualname``, with the module that any program can import."""

from __future__ import annotations

import os
import sys
from typing import Any

__all__ = ["wire_name"]

MAIN = ("__main__", "__mp_main__")  # the second in an OS process that multiprocessing has spawned


def wire_name(defined: Any) -> str:
    """Return ``module:qualname`` of a class or function, the same on all nodes.

    The module ``__main__`` of ``python worker.py`` is ``worker`` for programs that import it, so that name is used. In
    an interactive session and with ``python -c`` it stays ``__main__``, because nobody can import it.
    """
    return f"{_importable(defined.__module__)}:{defined.__qualname__}"


def _importable(module: str) -> str:
    main = sys.modules.get(module) if module in MAIN else None
    spec, file = getattr(main, "__spec__", None), getattr(main, "__file__", None)
    if spec is not None:  # python -m shop.worker
        return str(spec.name)
    return os.path.splitext(os.path.basename(file))[0] if file else module
