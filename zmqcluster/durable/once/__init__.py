"""Idempotent calls: with ``once``, a method runs one time for each key, and a repeated call gets the same reply.

The *idempotency key* is chosen by the caller. The reply is committed together with the change of the method.

    once.py                runs a call with an idempotency key, or finds the earlier reply for that key
    call_fingerprints.py   tells the repetition of a call from another call with the same key
    replies.py             keeps the replies as rows, or in the state if the store has no rows
"""
