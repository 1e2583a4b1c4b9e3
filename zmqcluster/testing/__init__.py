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
    virtual_loop.py               its event loop
    callback_queue.pyx            that loop's callbacks, timers and clock
    simulated_network.py          its network
    seeded_faults.py              the random latencies and faults of that network
    simulated_store.py            its database
    queue_tables.py               reads the stored queues in that database
    trace.py                      the events of a run
    checkers.py                   the safety and liveness properties of a cluster

    fault_check.py                ``check_faults``
    fault_run.py                  one of its runs
    fault_plan.py                 draws the faults of a seed
    fault_injector.py             causes and undoes them
    job_check.py                  ``check_jobs``
    job_run.py                    one of its runs
    job_boundaries.py             the points at which it kills a node
    scenario_run.py               what the runs of both checks share
    stored_work.py                the work in the store that a run waits for

    store_contract.py             the tests of a store
    row_store_contract.py         of one with rows and mail
    index_store_contract.py       of one with indexes
    server_store_contract.py      of one that talks to a server
    server_row_store_contract.py  of one with rows and mail that does
    fault_proxy.py                the proxy that causes the faults of the last two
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
