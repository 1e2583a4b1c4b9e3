"""Test kit: a cluster in virtual time, with partitions, crashes and stalls. See ``Simulation`` and ``plugin``.

``check_faults`` runs your program under faults. ``check_jobs`` kills a node at each step boundary of your jobs.
``StoreContract``, ``RowStoreContract``, their variants for servers and ``IndexStoreContract`` test a store of your own.
``NodeMixin`` gives each test of Django's test runner a node.

The modules are imported at their first use, because pytest imports the plugin in every run.

    plugin.py                     the pytest plugin, with the fixtures ``node`` and ``cluster``
    environments.py               the loop and the nodes of one test
    async_fixtures.py             runs async fixtures as processes
    leak_check.py                 finds what a test leaves behind
    isolation/                    runs a web application on the node of a test
    node_mixin.py                 ``NodeMixin``

    simulation.py                 ``Simulation``: complete nodes in virtual time
    virtual_loop.py               the event loop of a simulation
    callback_queue.pyx            the callbacks, timers and clock of the virtual loop
    simulated_network.py          the network of a simulation
    seeded_faults.py              the random latencies and faults of the simulated network
    simulated_store.py            the database of a simulation
    queue_tables.py               reads the stored queues in the simulated database
    trace.py                      the events of a simulation's run
    checkers.py                   the safety and liveness properties of a cluster

    fault_check.py                ``check_faults``
    fault_run.py                  one run of ``check_faults``
    fault_plan.py                 draws the faults of a seed
    fault_injector.py             causes and undoes the faults of a run
    job_check.py                  ``check_jobs``
    job_run.py                    one run of ``check_jobs``
    job_boundaries.py             the points at which ``check_jobs`` kills a node
    scenario_run.py               what the runs of ``check_faults`` and ``check_jobs`` share
    stored_work.py                the work in the store that a run waits for

    store_contract.py             the tests of a store
    row_store_contract.py         the tests of a store with rows and mail
    index_store_contract.py       the tests of a store with indexes
    server_store_contract.py      the tests of a store that talks to a server
    server_row_store_contract.py  the tests of a store that has rows and mail, and talks to a server
    fault_proxy.py                the proxy that causes faults between a store and its server
"""

from zmqcluster.support.lazy_imports import import_name

MODULE_OF = {
    "Conditions": "zmqcluster.testing.seeded_faults",
    "Deadlock": "zmqcluster.testing.virtual_loop",
    "FaultRun": "zmqcluster.testing.fault_run",
    "IndexStoreContract": "zmqcluster.testing.index_store_contract",
    "Livelock": "zmqcluster.testing.virtual_loop",
    "NodeMixin": "zmqcluster.testing.node_mixin",
    "RowStoreContract": "zmqcluster.testing.row_store_contract",
    "ServerRowStoreContract": "zmqcluster.testing.server_row_store_contract",
    "ServerStoreContract": "zmqcluster.testing.server_store_contract",
    "SimulatedStore": "zmqcluster.testing.simulated_store",
    "Simulation": "zmqcluster.testing.simulation",
    "StoreContract": "zmqcluster.testing.store_contract",
    "Trace": "zmqcluster.testing.trace",
    "VirtualLoop": "zmqcluster.testing.virtual_loop",
    "check_faults": "zmqcluster.testing.fault_check",
    "check_jobs": "zmqcluster.testing.job_check",
    "checkers": "zmqcluster.testing",
    "note": "zmqcluster.testing.simulation",
}

__all__ = list(MODULE_OF)  # pyright: ignore[reportUnsupportedDunderAll]


def __getattr__(name: str) -> object:
    return import_name(__name__, MODULE_OF, name)
