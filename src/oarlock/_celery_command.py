"""Keeps the setting `oarlock_cluster`, which may hold a token, out of `celery report` and `inspect conf`.

With another broker, only the scheduler imports `oarlock.celery`. But every `celery` command loads this
module, as an entry point for subcommands. So it imports only what that command has already loaded.
"""

import re

import click
from celery.app import utils

utils.HIDDEN_SETTINGS = re.compile(f"{utils.HIDDEN_SETTINGS.pattern}|OARLOCK_CLUSTER", re.IGNORECASE)

NO_COMMAND = click.Command("oarlock", hidden=True, help="This does nothing: see `oarlock --help`.")
"""The entry point has to name a command."""
