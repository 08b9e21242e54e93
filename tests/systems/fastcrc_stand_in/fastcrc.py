"""Stands in for `fastcrc` under Wine 8, which cannot load it. `make windows` installs this file."""

from types import SimpleNamespace

from google_crc32c import extend

crc32 = SimpleNamespace(iscsi=lambda data, initial=0: extend(initial, bytes(data)))
