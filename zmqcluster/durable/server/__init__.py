"""The life cycle of a durable server, with all of its features, and the checks of a node's store before the first one.

A *feature* is a part that only some servers use, such as alarms, an inbox or jobs. A state is *settled* when a handler
has returned, and the state is encoded for the next commit.

    server_state.py    loads the state before ``init``, takes the answer to each commit, and ends the server
    lost_starts.py     backoff for a worker whose ``init`` may be what kills its nodes
    rollback.py        undoes the changes of a call that is refused, and may call ``init`` again
    field_checks.py    refuses an attribute that seems to be renamed, and a change of one that lacks its annotation
    state_machine.py   saves the timeouts and the postponed events of a state machine
    settled_state.py   the last settled state, for a stream that runs beside the mailbox
    store_upgrade.py   migrates an older store before the node's first load
    other_stores.py    notices connected nodes that use different stores
"""
