"""Jobs: work beside the mailbox of a durable server, which resumes after a loss without repeating finished steps.

    a handler ──start──> commit ──> attempt ──step──> commit ──> ... ──returns or raises──> commit of the outcome
                                       ├── sleeps for long ──> the agenda, or the waker ──> next attempt
                                       └── is lost with its worker or node ──> the next instance ──> next attempt

Rule: only the server's handlers change what is stored. An attempt talks only to the instance that runs it, and to that
one's successor after a crash, so the store refuses the writes of a stale attempt together with those of its instance.

An *attempt* is one run of a job's function from its beginning. A *step* is a part of it whose result is saved, and a
*try* is one call of a step's function. A job's *record* is its status in the server's state, and its *outcome* is what
remains after its end. A *signal* is a value that is sent to a job by name.

    api.py               ``@job``, ``step``, ``sleep`` and ``wait``
    handles.py           the objects through which a program reaches jobs, and a job reaches its server
    command_types.pyi    the types of the commands of job handles
    listing.py           descriptions of jobs and their steps, for programs and people
    unstarted.py         the starts that are still letters, and other work that no worker has taken up
    record.py            the stored form of a job, and its transitions
    row_format.py        the stored form of a job's arguments, steps and outcome

    host.py              the server's side of jobs: begins attempts, saves steps, and commits how an attempt has ended
    commands.py          the commands of a job: cancel, signal, accept, retry and discard
    cancellation.py      cancellations that are still letters, and the cancellation of starts that are
    signals.py           decides which wait of a job gets a signal
    outcomes.py          the stored outcome of a job that has ended, and the listing of such jobs

    pool.py              which attempts of a node may run, how they drain, and which may be killing their node
    attempt.py           the process of an attempt, and its messages to its server
    runner.py            the code of an attempt's process: loads the job, calls its function, and reports a failure
    steps.py             the life of a step
    tries.py             one try of a step
    waits.py             the waits of an attempt, and the suspension of a job that only waits
    replay.py            the saved steps, the order in which a resumed job gets them, and those that it must not skip
    fingerprints.py      how a resumed job finds that a step has other arguments or another callee, or the code is new
    changed_arguments.py saves what a step changes in its arguments, and repeats that in a resumed job
    snapshots.py         finds the changes in lists, dicts, sets and records, and makes them again
    reused_keys.py       holds a job whose step repeats an idempotency key with other arguments
    awaited_tasks.py     finds out what the tasks of a job await
    saved_errors.py      the stored form of a step's exception
"""
