"""A module that belongs to no app, and must not be imported because a job names it."""

from pathlib import Path

Path("imported").touch()
