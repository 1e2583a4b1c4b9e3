"""The programs that the command ``chaos`` tests unless it is given another. The run itself is in tools/chaos/.

    counters.py  the default program, and the ``Journal`` that the load of a user's program imports
    accounts.py  the program with shards
"""
