"""Wire names of classes and functions: ``module:qualname``, with the module that any program can import."""

import os
import sys
from types import ModuleType
from typing import Any

MAIN = ("__main__", "__mp_main__")  # the second in an OS process that multiprocessing has spawned

# These modules have classes whose names are sent or stored. Their wire names keep the path that they had in 0.3.0.
RELEASED_PATHS = {
    "zmqcluster.durable.limits.limit": "zmqcluster.cluster.limits.handle",
    "zmqcluster.durable.mail.transactional.send": "zmqcluster.cluster.workers.mail.transactional.pending_letter",
    "zmqcluster.durable.workers.call": "zmqcluster.cluster.workers.job_calls",
    "zmqcluster.durable.workers.shards": "zmqcluster.cluster.workers.shards.shard",
    "zmqcluster.durable.workers.starter": "zmqcluster.cluster.workers.via",
    "zmqcluster.network.etcd.transactions": "zmqcluster.etcd.transactions",
}


def wire_name(defined: Any) -> str:
    """Return ``module:qualname`` of a class or function, the same on all nodes.

    The module ``__main__`` of ``python worker.py`` is ``worker`` for programs that import it, so that name is used. In
    an interactive session and with ``python -c`` it stays ``__main__``, because nobody can import it.
    """
    module = RELEASED_PATHS.get(defined.__module__) or _importable(defined.__module__)
    return f"{module}:{defined.__qualname__}"


def present_module(path: str) -> str:
    """Return the module that the first part of a wire name stands for."""
    for module, released_path in RELEASED_PATHS.items():
        if released_path == path:
            return module
    return path


def imported_module(path: str) -> ModuleType | None:
    """Return the module whose classes have ``path`` in their wire names, if this OS process has imported it."""
    is_main = path == _importable("__main__")
    return sys.modules.get("__main__" if is_main else path)


def _importable(module: str) -> str:
    main = sys.modules.get(module) if module in MAIN else None
    spec, file = getattr(main, "__spec__", None), getattr(main, "__file__", None)
    if spec is not None:  # python -m shop.worker
        return str(spec.name)
    if file is None and not hasattr(sys, "ps1"):  # Python deletes a script's __file__ before the nodes stop
        file = getattr(getattr(main, "__loader__", None), "path", None)
    return os.path.splitext(os.path.basename(file))[0] if file else module
