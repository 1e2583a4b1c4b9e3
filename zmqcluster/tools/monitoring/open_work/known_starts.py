"""Which job a letter will start, as far as that is known without the code of the program.

The start of a job says so itself. The only other letter that is known is that of a Django task, whose released format
is in django/records.py. Reading it needs no Django.
"""

import json
from typing import NamedTuple

from zmqcluster.core import encode
from zmqcluster.durable.jobs.unstarted import Unstarted, cancelled_letter, is_cancellation
from zmqcluster.durable.mail.letter import body_of
from zmqcluster.durable.state.state_format import entry_of
from zmqcluster.errors import DecodeError

TASKS = "django.tasks"  # the kind of Django's tasks, and the prefix of their limits


class KnownStart(NamedTuple):
    """``name`` is the one that people see. ``limit`` is that of the whole job, or "" if none is known."""

    method: str
    name: str
    limit: str


def known_start(work: Unstarted) -> KnownStart | None:
    """Return None for any other letter, and for a malformed one."""
    try:
        if work.key.kind == TASKS:
            body = body_of(cancelled_letter(work.letter) if is_cancellation(work.letter) else work.letter)
            if body.method == "accept":
                request = body.decoded_arguments()[0][0]
                return KnownStart("run", request["path"], f"{TASKS}.{request['queue']}")
        return KnownStart(work.job_name, work.job_name, work.limit_name) if work.job_name else None
    except DecodeError:  # the command ``mail`` reports it
        return None


def task_result(state: bytes | None) -> bytes | None:
    """Return the encoded return value of a Django task, which is in its state and not in the outcome of its job."""
    text = (entry_of(state, "progress") or {}).get("return_value")
    return None if text is None else encode(json.loads(text))
