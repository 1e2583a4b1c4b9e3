"""Backend for ``django.tasks``, their pages in the admin, and the management commands ``runnode`` and ``zmqcluster``.

    enqueue ──> a letter in the store ──> a worker for this one task ──> its job, under the limit of its queue
    get_result <── the letter, or the worker's state; it needs no node

The worker's key is the id of the result.
"""

from zmqcluster.django.backend import TaskBackend

__all__ = ["TaskBackend"]
