"""These tests also begin without any warning about kept objects."""

from tests.sqlalchemy.conftest import _forget_kept_objects as _forget_kept_objects
