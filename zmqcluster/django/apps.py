"""Configuration of the Django application, whose label would otherwise be "django"."""

from django.apps import AppConfig


class ZmqclusterConfig(AppConfig):
    name = "zmqcluster.django"
    label = "zmqcluster"
