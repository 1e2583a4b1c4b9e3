"""The processes of a local registry: a supervisor, and a partition process that is linked to the holders of its keys.

If the registry crashes, the links stop the holders. registry_table.py has a diagram.
"""

from typing import Any

from zmqcluster.core import Exit, Stop, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.keys import decode_key
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.registry_table import ENTRIES, TABLES, PartitionTable, RegistrySettings, RegistryTable, Unregistered
from zmqcluster.otp.server.system_server import SystemServer
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import trap_exits


class Partition(SystemServer):
    """Owner of one partition. It is linked to each process that holds a key there, so these end if it crashes."""

    def init(self, name: str, position: int, partitions: int) -> None:
        trap_exits(True)
        self._registry: RegistryTable = current_scheduler().node_local[TABLES[name]]
        self._table = PartitionTable(current_pid(), self._on_holder_ended)
        self._registry.set_partition(position, self._table, partitions)

    def _on_holder_ended(self, pid: Pid) -> None:
        """Remove the keys of a process; called in the turn in which it exits."""
        for key in list(self._table.owned.get(pid, ())):
            self._table.remove(key, pid)
            if self._registry.listeners:
                self._registry.notify(Unregistered(self._registry.name, decode_key(key), pid))
        self._table.owned.pop(pid, None)

    def handle_info(self, message: Any) -> None:
        """Ignore the Exit of a holder, whose keys are already removed."""
        if not isinstance(message, Exit):
            super().handle_info(message)

    def format_status(self) -> Any:
        return {"registry": self._registry.name, "processes": len(self._table.owned)}


class RegistryTree(Supervisor):
    """Supervisor of the partitions of a registry. While it runs, the table is in the node_local of the node."""

    async def init(self, settings: RegistrySettings) -> Stop | None:  # type: ignore[override]
        self._name = settings.name
        current_scheduler().node_local[TABLES[settings.name]] = RegistryTable(settings)
        return await super().init(self.partition_specs(settings), strategy="one_for_all")

    def partition_specs(self, settings: RegistrySettings) -> list[ChildSpec]:
        return [
            ChildSpec(f"partition {position}", Partition, (settings.name, position, settings.partitions))
            for position in range(settings.partitions)
        ]

    async def terminate(self, reason: Any) -> None:
        await super().terminate(reason)
        node_local = current_scheduler().node_local
        node_local.pop(TABLES[self._name], None)
        node_local.pop(ENTRIES[self._name], None)
