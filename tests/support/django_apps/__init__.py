"""Django programs, and their cases. Django is set up once in a process, so a test starts each in a new one.

This folder is not named ``django``: a script beside it would import it instead of Django.
"""
