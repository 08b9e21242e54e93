"""A plugin for Celery's own tests, which skip most chords unless the backend's name begins with `redis`."""

from celery.app.backends import BACKEND_ALIASES

import oarlock.celery


class Backend(oarlock.celery.Backend):
    def __init__(self, app, url=None, **options):
        super().__init__(app, url="oarlock://", **options)


BACKEND_ALIASES["redislike"] = "redislike:Backend"
