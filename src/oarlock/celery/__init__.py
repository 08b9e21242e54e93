"""Celery on ready members: a broker, a result backend, and a scheduler that can run on several machines.

::

    broker_url = "oarlock://"
    broker_transport = "oarlock.celery:Transport"
    result_backend = "oarlock://"

Reading order: `clusters`; `transport` and `channel`, with `publishing` to send, and `connection` and `inbox`
to receive; `backend`, with `waiting` and `chords`; `beat`. They use only Oarlock's public API.
"""

from oarlock.celery.backend import Backend
from oarlock.celery.beat import Scheduler
from oarlock.celery.transport import Transport

__all__ = ["Backend", "Scheduler", "Transport"]
