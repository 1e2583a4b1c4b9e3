"""Jobs: work beside the mailbox of a durable server, which resumes after a loss without repeating finished steps.

    a handler ──start──> commit ──> attempt ──step──> commit ──> ... ──returns or raises──> commit of the outcome
                                       ├── sleeps for long ──> the agenda, or the waker ──> next attempt
                                       └── is lost with its worker or node ──> the next instance ──> next attempt

Rule: only the server's handlers change what is stored. An attempt talks only to the instance that runs it, and to that
one's successor after a crash, so the store refuses the writes of a stale attempt together with those of its instance.
"""
