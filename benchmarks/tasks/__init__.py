"""Rows of background tasks: Django's tasks on zmqcluster, against Celery and Procrastinate."""
