"""Print the modules that the first search of a topology imports.

    python -m tests.support.discovery.first_search "DNS(...)"
"""

from __future__ import annotations

import asyncio
import sys
from importlib import import_module

from zmqcluster.network.discovery.discovery import Discovery
from zmqcluster.network.discovery.dns import DNS
from zmqcluster.network.discovery.kubernetes import Kubernetes


async def imported_by(topology: Discovery) -> list[str]:
    before = set(sys.modules)
    await topology.find()
    await topology.withdraw()
    return sorted(sys.modules.keys() - before)


if __name__ == "__main__":
    names = {"DNS": DNS, "Kubernetes": Kubernetes, "import_module": import_module}
    print(asyncio.run(imported_by(eval(sys.argv[1], names))))
