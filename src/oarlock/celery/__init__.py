"""Celery on ready members: a broker, a result backend, and a scheduler that can run on several machines.

::

    broker_url = "oarlock://"
    result_backend = "oarlock://"

Reading order: `clusters` and `settings`; `transport` and `channel`, with `publishing` to send, and
`connection`, `inbox`, `fatal_tasks` and `lost_tasks` to receive; `backend`, with `waiting`, `shortening` and
`chords`; `beat`.
"""

from typing import TYPE_CHECKING

from oarlock._exports import export_lazily
from oarlock.celery.transport import Transport  # at once, because its module registers the URL

if TYPE_CHECKING:
    from oarlock.celery.backend import Backend
    from oarlock.celery.beat import Scheduler
else:
    export_lazily(__name__, {".backend": "Backend", ".beat": "Scheduler"})

__all__ = ["Backend", "Scheduler", "Transport"]
