"""The Django app that provides the management command."""

from __future__ import annotations

from django.apps import AppConfig


class OarlockConfig(AppConfig):
    name = "oarlock.django"
    label = "oarlock"  # The default would be "django".
