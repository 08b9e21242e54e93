"""The settings of the tests' project. The working directory has its files."""

import json
import os

INSTALLED_APPS = ["oarlock.django", "shop"]
if os.environ["FRAMEWORK"] == "django_tasks":
    INSTALLED_APPS.append("django_tasks")
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
TASKS = {
    "default": {
        "BACKEND": "oarlock.django.TaskBackend",
        "QUEUES": json.loads(os.environ.get("QUEUES", '["default", "mail"]')),
        "OPTIONS": {"TIMEOUT": 60} | json.loads(os.environ.get("OPTIONS", "{}")),
    },
}
