"""Integrations: what a node does differently because its program uses another library.

    sentry.py   a scope of Sentry for each process, handler and step, and the reports of their failures
    django/     Django's database connections, caches and active language, in threads and jobs

Rule: no integration imports its library first. It looks into ``sys.modules``, so a program that does not use the
library neither needs it nor waits for its import.
"""
