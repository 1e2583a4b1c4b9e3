"""The commands for durable workers. They work on the store, and need no class of the program.

    states.py          lists, exports and imports saved states
    export_file.py     the format of an export, and its reader
    find.py            prints the states that an index finds
    indexes.py         shows and rebuilds indexes
    forget.py          deletes a saved state
    jobs.py            lists and repairs jobs
    limits.py          lists and changes limits
    mail.py            lists and resolves stored messages

    repair_letters.py  commits the stored messages with which ``jobs`` and ``limits`` repair something
    readable.py        shows jobs, stored messages, Logs and Tables
"""
