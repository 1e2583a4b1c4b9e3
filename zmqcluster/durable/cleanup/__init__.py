"""Cleanup: deletes stored rows and states that are no longer needed.

    sweeper.py         the periodic round over a node's running servers, which puts idle servers to sleep
    row_sweep.py       walks each kind in the background, and removes the rows of forgotten servers
    sweep_clock.py     decides which node sweeps a kind, by a clock that a wrong wall clock cannot advance
    expiry.py          deletes old replies of ``once``, outcomes of jobs and failed jobs, wherever their server runs
    forgetting.py      ``zc.forget``: deletes a whole state, and on request the letters in its inbox
    retention.py       ``forget_after_s``: forgets the servers that have not changed for a period
    stored_state.py    edits the state of a sleeping server
"""
