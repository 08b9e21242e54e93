"""The fixture `members`."""

from tests.library.remote.conftest import members as members
