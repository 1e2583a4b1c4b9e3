"""Expiry of rows that are kept for a time: the replies of ``once``, the outcomes of jobs, and failed jobs.

The sweep (row_sweep.py) marks what it finds with the time of its kind, and a later sweep deletes it. Nothing is added
to ``wake_ms``, and no server is started. A further kind of rows needs a function in ``RULES`` of rules.py.
"""
