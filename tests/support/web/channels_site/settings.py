SECRET_KEY = "of the tests alone"
ALLOWED_HOSTS = ["*"]
INSTALLED_APPS = ["daphne", "channels"]
ROOT_URLCONF = "chat"
ASGI_APPLICATION = "chat.application"
STATIC_URL = "/static/"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "chat.db", "TEST": {"NAME": "test.db"}}}
