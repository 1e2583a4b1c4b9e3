"""Test kit: a cluster in virtual time, with partitions, crashes and stalls. See ``Simulation`` and ``plugin``.

``check_faults`` runs your program under faults. ``check_jobs`` kills a node at each step boundary of your jobs.
``StoreContract``, ``RowStoreContract``, their variants for servers and ``IndexStoreContract`` test a store of your own.
``NodeMixin`` gives each test of Django's test runner a node.

The modules are imported at their first use, because pytest imports the plugin in every run.

    plugin.py                 the pytest plugin, with the fixtures ``node`` and ``cluster``
    environments.py           the loop, the nodes and the async fixtures of one test, and what the test leaves behind
    isolation/                runs a web application on the node of a test
    node_mixin.py             ``NodeMixin``

    simulation.py             ``Simulation``: complete nodes in virtual time
    virtual_loop.py           the event loop of a simulation
    callback_queue.pyx        the callbacks, timers and clock of the virtual loop
    simulated_network.py      the network of a simulation, with its random latencies and faults
    simulated_store.py        the database of a simulation
    trace.py                  the events of a simulation's run
    checkers.py               the safety and liveness properties of a cluster

    fault_check.py            ``check_faults``, and each of its runs
    fault_injector.py         draws the faults of a seed, and causes and undoes them
    scenario_run.py           what the runs of ``check_faults`` and ``check_jobs`` share
    workers/                  ``check_jobs``, and the stored work that a run waits for

    store_contract.py         the tests of a store
    row_store_contract.py     the tests of a store with rows and mail
    index_store_contract.py   the tests of a store with indexes
    server_store_contract.py  the tests of a store that talks to a server, with or without rows
    fault_proxy.py            the proxy that causes faults between a store and its server
"""

lazy from zmqcluster.testing import checkers
lazy from zmqcluster.testing.fault_check import FaultRun, check_faults
lazy from zmqcluster.testing.index_store_contract import IndexStoreContract
lazy from zmqcluster.testing.node_mixin import NodeMixin
lazy from zmqcluster.testing.row_store_contract import RowStoreContract
lazy from zmqcluster.testing.server_store_contract import ServerRowStoreContract, ServerStoreContract
lazy from zmqcluster.testing.simulated_network import Conditions
lazy from zmqcluster.testing.simulated_store import SimulatedStore
lazy from zmqcluster.testing.simulation import Simulation, note
lazy from zmqcluster.testing.store_contract import StoreContract
lazy from zmqcluster.testing.trace import Trace
lazy from zmqcluster.testing.virtual_loop import Deadlock, Livelock, VirtualLoop
lazy from zmqcluster.testing.workers.job_check import check_jobs

__all__ = [
    "Conditions", "Deadlock", "FaultRun", "IndexStoreContract", "Livelock", "NodeMixin", "RowStoreContract",
    "ServerRowStoreContract", "ServerStoreContract", "SimulatedStore", "Simulation", "StoreContract", "Trace",
    "VirtualLoop", "check_faults", "check_jobs", "checkers", "note",
]  # fmt: skip
