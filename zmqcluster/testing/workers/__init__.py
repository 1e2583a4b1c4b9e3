"""The parts of the test kit that know the jobs, alarms and letters of durable workers.

    job_check.py       ``check_jobs``
    job_boundaries.py  the points at which ``check_jobs`` kills a node
    stored_work.py     the work in the store that a run of ``check_jobs`` or ``check_faults`` waits for
"""
