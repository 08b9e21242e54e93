"""The Django app that provides the management command, and keeps tokens off the debug page."""

import re
from contextlib import suppress

from django.apps import AppConfig
from django.views.debug import get_default_exception_reporter_filter


class OarlockConfig(AppConfig):
    name = "oarlock.django"
    label = "oarlock"  # The default would be "django".

    def ready(self) -> None:
        reporter = get_default_exception_reporter_filter()
        with suppress(AttributeError):  # In a project's own filter, the pattern may be missing or read-only.
            names = reporter.hidden_settings
            # These may hold the content of a client's file.
            reporter.hidden_settings = re.compile(f"{names.pattern}|^CLUSTER$|OARLOCK_CLUSTER", names.flags)
