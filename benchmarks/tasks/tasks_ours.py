"""Django's tasks on PostgreSQL, with one node of ``manage.py runnode``."""

from __future__ import annotations

import os
import secrets
import tempfile

import django

from benchmarks.tasks.loads import Queue
from tests.support.postgres_server import new_database


def main(run_folder: str) -> None:
    os.environ.update(
        DJANGO_SETTINGS_MODULE="benchmarks.tasks.django_settings",
        ZMQCLUSTER_STORE=new_database(),
        ZMQCLUSTER_COOKIE=secrets.token_hex(16),
        ZMQCLUSTER_RUN_DIR=run_folder,
    )
    django.setup()
    from benchmarks.tasks.django_app import empty_task  # it needs the settings

    Queue(empty_task.enqueue, ["-m", "django", "runnode", "--log-level", "warning"]).serve()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(folder)
