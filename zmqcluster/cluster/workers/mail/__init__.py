"""Sending side of the transactional outbox: ``on_commit`` and ``enqueue``. The receiving side is otp/durable/mail/.

sends.py ──> a letter in the store ──its commit──> waker.py ──a hint──> the worker reads its inbox
                    └──> inbox_scan.py finds it, if the hint is lost ──────┘
"""
