"""Stored queues, beside JetStream, Redis Streams, Huey, Dramatiq, PgQueuer and release 0.7.

roles.py          the jobs that the programs of each contender run
trial.py          starts those programs on a new store, and computes the figures
servers.py        the Redis and PostgreSQL servers of a trial
programs_ours.py  the jobs with a Bus
queues_*.py       one contender each
growth*.py        full stores beside an empty one
"""
