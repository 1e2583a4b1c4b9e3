"""The monitoring of durable workers. These modules import durable/, so a program with only a Bus does not load them.

    answers.py          the inspector's answers about workers, to the dashboard, ``top`` and ``call``
    saved_worker.py     reads what the store has of one worker
    surveys.py          counts the jobs, alarms and letters of each kind that wait, are overdue or have failed
    waiting_mail.py     counts the letters of a kind by status
    saved_limit.py      reads a limit, its holders and its backlog
    repair_commands.py  the commands that the dashboard offers to copy
    work_tracer.py      the spans of letters, jobs and alarms
"""
