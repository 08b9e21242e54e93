"""Celery on ready members: a broker, a result backend, and a scheduler that can run on several machines.

::

    broker_url = "oarlock://"
    result_backend = "oarlock://"

Reading order: `clusters` and `settings`; `transport` and `channel`, with `publishing` to send, and
`connection` and `inbox` to receive; `backend`, with `waiting`, `shortening` and `chords`; `beat`.
"""

from oarlock.celery.backend import Backend
from oarlock.celery.beat import Scheduler
from oarlock.celery.transport import Transport

__all__ = ["Backend", "Scheduler", "Transport"]
