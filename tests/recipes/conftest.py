"""The fixture `members`."""

from tests.remote.conftest import members as members
