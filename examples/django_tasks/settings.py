"""The example's settings. The cluster is the one in OARLOCK_CLUSTER, or else the local member."""

INSTALLED_APPS = ["oarlock.django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
TASKS = {
    "default": {
        "BACKEND": "oarlock.django.TaskBackend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"PREFIX": "example-shop", "TIMEOUT": 60},
    },
}
