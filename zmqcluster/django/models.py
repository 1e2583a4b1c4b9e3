"""The model under which Django's admin knows tasks. It gives them permissions and a log, and has no table."""

from collections.abc import Iterator
from typing import Any

from django.db import models


class NoRows(models.QuerySet["Task"]):
    """``dumpdata`` reads every model with these methods. Even after ``none()`` they would need a database."""

    def iterator(self, chunk_size: int | None = None) -> Iterator[Task]:
        return iter(())

    def count(self) -> int:
        return 0


class WithoutTable(models.Manager["Task"]):
    def get_queryset(self) -> NoRows:
        return NoRows(self.model).none()


class Task(models.Model):
    id: models.CharField[Any, Any] = models.CharField(primary_key=True, max_length=255)

    objects = WithoutTable()

    class Meta:
        managed = False
        db_table = "zmqcluster_no_table"  # a default name would load the driver of the database
        base_manager_name = "objects"
        default_permissions = ("view", "change")

    def __str__(self) -> str:
        return str(self.id)
