"""``forget_after_s``: forgets the servers that have not changed for a period.

    deadline.py         the entry that each change writes into its state
    retention.py        the feature of a running server: it checks a deadline that is due, and deletes the state
    retained_kind.py    what the servers of a kind share on a node
    age_clock.py        how old a deadline is, whatever the wall clocks show
    backfill.py         gives older states their deadline
    letter_senders.py   finds the servers whose letters may still return
"""
