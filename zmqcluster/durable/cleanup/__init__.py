"""Cleanup: deletes stored rows and states that are no longer needed.

    sweeper.py         the periodic round over the servers that are awake on a node: it puts idle ones to sleep
    row_sweep.py       walks each kind in the background, and removes the rows of forgotten servers
    sweep_clock.py     which node sweeps a kind, and a clock that wrong wall clocks cannot make fast
    expiry_rules.py    when the replies of ``once``, the outcomes of jobs and failed jobs expire
    expiry.py          applies these rules to a server, whether it sleeps or is awake on any node
    forgetting.py      ``zc.forget``: deletes a whole state
    retention.py       ``forget_after_s``: forgets the servers that have not changed for a period
    deadline.py        the entry of a state that says when that period ends
    stored_state.py    edits the state of a sleeping server
"""
