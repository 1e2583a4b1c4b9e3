"""The settings and URLs that the cases of the commands and of the admin share. Importing this file sets Django up."""

import django
from django.conf import settings

CONTRIB = ("admin", "auth", "contenttypes", "sessions", "messages")
PROCESSORS = ("template.context_processors.request", "contrib.auth.context_processors.auth")
settings.configure(
    SECRET_KEY="of tests",
    ALLOWED_HOSTS=["testserver"],
    ROOT_URLCONF=__name__,
    STATIC_URL="/static/",
    INSTALLED_APPS=[*(f"django.contrib.{name}" for name in CONTRIB), "zmqcluster.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    MIDDLEWARE=[  # without that for CSRF, which the admin must not depend on
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
    ],
    TEMPLATES=[
        {
            "BACKEND": "django.template.backends.django.DjangoTemplates",
            "APP_DIRS": True,
            "OPTIONS": {
                "context_processors": [
                    *(f"django.{name}" for name in PROCESSORS),
                    "django.contrib.messages.context_processors.messages",
                ]
            },
        }
    ],
    TASKS={
        "default": {
            "BACKEND": "zmqcluster.django.TaskBackend",
            "QUEUES": ["default", "mail"],
            "OPTIONS": {"STORE": "unused.db"},
        }
    },
)
django.setup()


def _urls():
    from django.contrib import admin
    from django.urls import path

    from zmqcluster.django.admin import TaskAdmin
    from zmqcluster.django.models import Task

    own_site = admin.AdminSite(name="own")
    own_site.register(Task, TaskAdmin)
    return [path("admin/", admin.site.urls), path("own/", own_site.urls)]


urlpatterns = _urls()
