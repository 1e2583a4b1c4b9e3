"""Idempotent calls: with ``once``, a method runs one time for each key, and a repeated call gets the same reply.

The *idempotency key* is chosen by the caller. The reply is committed together with the change of the method.

    once.py                runs such a call, or finds its earlier reply
    call_fingerprints.py   tells the repetition of a call from another call with the same key
    reply_rows.py          keeps the replies as rows in the store
    kept_replies.py        keeps the last replies in the state, for a store without rows
"""
