"""The model under which Django's admin knows tasks. It gives them permissions and a log, and has no table."""

from __future__ import annotations

from typing import Any

from django.db import models

__all__ = ["Task"]


class NoRows(models.Manager["Task"]):
    """Commands such as ``dumpdata`` read every model, also an unmanaged one."""

    def get_queryset(self) -> models.QuerySet[Task]:
        return super().get_queryset().none()


class Task(models.Model):
    id: models.CharField[Any, Any] = models.CharField(primary_key=True, max_length=255)

    objects = NoRows()

    class Meta:
        managed = False
        db_table = "zmqcluster_no_table"  # a default name would load the driver of the database
        base_manager_name = "objects"
        default_permissions = ("view", "change")

    def __str__(self) -> str:
        return str(self.id)
