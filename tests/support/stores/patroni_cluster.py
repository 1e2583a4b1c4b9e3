"""Two PostgreSQL servers managed by Patroni, on the hosts of a network lab.

a: the nodes, and PgBouncer        b, c: Patroni with PostgreSQL        d: etcd
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import psycopg

from tests.support.discovery import etcd_cluster
from tests.support.netlab import Host, Lab
from tests.support.netlab.namespaces import inside, run_command
from tests.support.postgres_server import AS_USER, PGBOUNCER, new_folder, postgres_program, sql

PATRONI = shutil.which("patroni")
WITHIN_S = 90.0
TIMING = {"ttl": 12, "loop_wait": 1, "retry_timeout": 4}  # longer than the 10 s after which a node gives a request up
POOLER = """
[databases]
* = host={primary} user=test
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = 6432
unix_socket_dir =
auth_type = any
pool_mode = transaction
server_connect_timeout = 2
server_login_retry = 1
"""


def missing_program() -> str | None:
    if None in (PATRONI, PGBOUNCER, etcd_cluster.PROGRAM, postgres_program("initdb")):
        return "apt-get install postgresql patroni python3-etcd etcd-server pgbouncer"
    return None


class PatroniCluster:
    """Call ``start``, and in the end ``close``."""

    def __init__(self, lab: Lab, *, is_synchronous: bool) -> None:
        self.lab = lab
        self.folder = new_folder()
        self._members = (lab["b"], lab["c"])
        self._is_synchronous = is_synchronous
        self._processes: dict[str, subprocess.Popen[bytes]] = {}  # by host

    def start(self) -> None:
        url = f"http://{self.lab['d'].address}:2379"
        urls = (f"--listen-client-urls={url}", f"--advertise-client-urls={url}")
        self._run(self.lab["d"], etcd_cluster.PROGRAM, "--enable-v2", *urls)
        (self.folder / "pgbouncer.ini").write_text(POOLER.format(primary=self._members[0].address))
        self._run(self.lab["a"], PGBOUNCER, "pgbouncer.ini")
        for host in self._members:
            subprocess.run(["mkdir", f"{host.name}.sockets"], check=True, cwd=self.folder, **AS_USER)
            (self.folder / f"{host.name}.yml").write_text(json.dumps(self._configuration(host)))
            self._run(host, PATRONI, f"{host.name}.yml")
        self._until(self._has_standby, "a standby follows the primary")
        self._point_pooler_to(self.roles()[0])

    def close(self) -> None:
        for host in self._members:
            self.send_signal(host, signal.SIGCONT)
        for process in self._processes.values():
            process.kill()
            process.wait()
        self._until(self._stop_servers, "PostgreSQL has stopped")
        shutil.rmtree(self.folder)

    def _stop_servers(self) -> bool:
        """Signal the servers, and return whether all have stopped. A server that is just starting may miss a signal."""
        for host in self._members:
            self.send_signal(host, signal.SIGQUIT)  # an immediate shutdown, which frees the shared memory
        return not any(self._pids(host) for host in self._members)

    # --- the way to the database

    def url(self, *, is_pooled: bool) -> str:
        """Return the URL for the nodes on host a."""
        hosts = "127.0.0.1:6432" if is_pooled else ",".join(host.address for host in self._members)
        return f"postgresql://test@{hosts}/postgres"

    def socket_url(self, host: Host) -> str:
        """Return a URL that no cut affects."""
        return f"postgresql://test@/postgres?host={self.folder / host.name}.sockets&connect_timeout=2"

    def roles(self) -> tuple[Host, Host]:
        """Return the primary and the standby."""
        one, other = self._members
        return (one, other) if self._is_primary(one) else (other, one)

    def await_promotion(self, standby: Host) -> float:
        """Return the monotonic time of the promotion. Then point PgBouncer there, as a callback of Patroni would."""
        self._until(lambda: self._is_primary(standby), f"{standby.name} is promoted")
        promoted_s = time.monotonic()
        self._point_pooler_to(standby)
        return promoted_s

    # --- faults

    def send_signal(self, host: Host, number: signal.Signals) -> None:
        """Signal Patroni and all processes of PostgreSQL on a host."""
        signalled: set[int] = set()
        while pids := self._pids(host) - signalled:  # one may have forked meanwhile
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, number)
            signalled |= pids

    def heal(self, old_primary: Host) -> None:
        """Undo the cuts and the freeze, and wait until the old primary no longer takes itself for one."""
        self.lab.heal()
        self.send_signal(old_primary, signal.SIGCONT)
        self._until(lambda: not self._is_primary(old_primary), f"{old_primary.name} is demoted")

    def _has_standby(self) -> bool:
        primary, standby = self.roles()
        with suppress(psycopg.OperationalError):
            states = sql(self.socket_url(primary), "SELECT state, sync_state FROM pg_stat_replication")
            if not self._is_synchronous:
                return states == [("streaming", "async")]
            with inside(self.lab["a"].namespace):  # Patroni promotes only the standby that it has noted in etcd
                members = run_command(f"{PATRONI}ctl", "-c", f"{self.folder / standby.name}.yml", "list")
            return states == [("streaming", "sync")] and "Sync Standby" in members
        return False

    def _is_primary(self, host: Host) -> bool:
        with suppress(psycopg.OperationalError):
            return sql(self.socket_url(host), "SELECT pg_is_in_recovery()") == [(False,)]
        return False

    def _point_pooler_to(self, primary: Host) -> None:
        (self.folder / "pgbouncer.ini").write_text(POOLER.format(primary=primary.address))
        self._processes["a"].send_signal(signal.SIGHUP)

    def _pids(self, host: Host) -> set[int]:
        return set(map(int, run_command("ip", "netns", "pids", host.namespace).split()))

    def _run(self, host: Host, program: str | None, *arguments: str) -> None:
        assert program is not None
        with inside(host.namespace), (self.folder / f"{host.name}.log").open("ab") as log:
            self._processes[host.name] = subprocess.Popen(
                [program, *arguments], stdout=log, stderr=log, cwd=self.folder, env={"PATH": "/usr/bin:/bin"}, **AS_USER
            )

    def _until(self, condition: Callable[[], bool], what: str) -> None:
        deadline_s = time.monotonic() + WITHIN_S
        while not condition():
            if time.monotonic() > deadline_s:
                logs = (f"--- {log.name}\n{log.read_text()[-3_000:]}" for log in sorted(self.folder.glob("*.log")))
                raise AssertionError("\n".join([f"not within {WITHIN_S} s: {what}", *logs]))
            time.sleep(0.05)

    def _configuration(self, host: Host) -> dict[str, Any]:
        initdb, data = postgres_program("initdb"), self.folder / host.name
        assert initdb is not None
        settings = {"synchronous_mode": self._is_synchronous, "maximum_lag_on_failover": 1 << 30, **TIMING}
        return {
            "scope": "test",
            "name": host.name,
            # With "etcd3", Patroni 3.0 writes the leader key unconditionally, so a thawed primary may take it back.
            "etcd": {"host": f"{self.lab['d'].address}:2379"},
            "restapi": {"listen": f"{host.address}:8008", "connect_address": f"{host.address}:8008"},
            "bootstrap": {
                "dcs": settings,
                "initdb": ["no-sync", {"encoding": "UTF8"}],
            },
            "postgresql": {
                "listen": f"{host.address}:5432",
                "connect_address": f"{host.address}:5432",
                "data_dir": str(data),
                "bin_dir": str(initdb.parent),
                "pgpass": f"{data}.pgpass",
                "authentication": {"superuser": {"username": "test"}, "replication": {"username": "replicator"}},
                "parameters": {"unix_socket_directories": f"{data}.sockets"},
                "pg_hba": ["local all all trust", "host all all samenet trust", "host replication all samenet trust"],
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
            },
        }
