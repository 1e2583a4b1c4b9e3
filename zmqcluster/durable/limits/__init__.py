"""``Limit``: concurrency and rate limits for the jobs of a whole cluster.

A limit is one durable worker. A job asks it for a *permit*, which occupies one of the limit's *slots*. The limit
answers with a *grant*, which allows one try. A permit belongs to a job, which always resumes, so it needs no lease.

    the job's worker ── ask, a letter ──> backlog ──> holders ── grant, a call ──> the job ── release, a letter ──>

The job's worker commits the request in the job's record, and as a *letter*, a stored message, to the limit. When it is
the request's turn, the limit moves it from its backlog to its holders. After that commit the limit calls the job's
worker, until it knows that the try has begun. The commit that ends the try, or the job, has the letter that releases
the permit. The limit itself frees the slots of workers that are forgotten or cannot start.

    limit.py         ``Limit``, the public class
    settings.py      a limit's key in the store, its settings, and its status
    protocol.py      the phases of a permit, the messages, and the rate window; no I/O
    permits.py       the side of a job and its worker: asks for a permit, takes the grant, and releases the permit
    server.py        the limit's own worker, and the holders of its permits
    backlog.py       the requests that wait for a permit, and the former holders that keep their turn
    delivery.py      the calls that bring a grant to its job, and the revocation of a grant that cannot arrive
    recovery.py      the audit of holders, the warning of deadlocks, and limits that a deploy has removed

No other feature of durable workers imports this folder. They reach it through ``NodeLimits``, which the node's state
writer holds as ``limits``.
"""
