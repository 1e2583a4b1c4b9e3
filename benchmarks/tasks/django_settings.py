"""Settings of the Django project of tasks_ours.py. They leave zmqcluster its defaults, with ten tasks at once."""

INSTALLED_APPS = ["zmqcluster.django"]
TASKS = {"default": {"BACKEND": "zmqcluster.django.TaskBackend"}}
USE_TZ = True
