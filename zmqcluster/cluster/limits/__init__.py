"""``Limit``: concurrency and rate limits for the jobs of a whole cluster.

    a job ── ask, a letter ──> backlog.py ──> holders.py ── grant, courier.py ──> the job ── release, a letter ──>

A limit is one durable worker (server.py). A permit belongs to a job, which always resumes, so it needs no lease. The
job's side is in otp/durable/jobs/permits/.
"""
