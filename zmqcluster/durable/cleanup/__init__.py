"""Cleanup: deletes stored rows and states that are no longer needed.

    sweeper.py         the periodic round over a node's running servers, which puts idle servers to sleep
    row_sweep.py       walks each kind in the background, and removes the rows of forgotten servers
    sweep_clock.py     decides which node sweeps a kind, by a clock that a wrong wall clock cannot advance
    expiry_rules.py    when the replies of ``once``, the outcomes of jobs and failed jobs expire
    expiry.py          applies the expiry rules to a server, whether it sleeps or is awake on any node
    forgetting.py      ``zc.forget``: deletes a whole state
    retention.py       ``forget_after_s``: forgets the servers that have not changed for a period
    deadline.py        the entry of a state that says when ``forget_after_s`` ends
    stored_state.py    edits the state of a sleeping server
"""
