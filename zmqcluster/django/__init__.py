"""Backend for ``django.tasks``, their pages in the admin, and the management commands ``runnode`` and ``zmqcluster``.

    enqueue ──> a letter in the store ──> a worker for this one task ──> its job, under the limit of its queue
    get_result <── the letter, or the worker's state; it needs no node

The worker's key is the id of the result.

    backend.py       ``TaskBackend``, the class that ``TASKS`` names, and the submission of a new task
    options.py       the backend's settings, and the workers and limits that follow from the settings
    records.py       the stored format of a task
    lookup.py        finds a task in the store
    worker.py        the worker of one task
    execution.py     one try of a task, with its signals

    admin.py         the pages of the admin
    templates/       the templates of the admin's pages
    operations.py    lists, retries and cancels tasks for the admin's pages
    models.py        the model under which the admin knows tasks
    apps.py          the configuration of the Django application
    management/      the management commands ``runnode`` and ``zmqcluster``
    command_line.py  the options of the management commands

What any node does for Django's ORM and caches is in integrations/django.
"""

from zmqcluster.django.backend import TaskBackend

__all__ = ["TaskBackend"]
