"""Moves a plain SQLite file into a cluster, and out of one.

Reading order: `importing`, `source` (reads the file), `fitting` (compares it with the class), `behavior`
(says what changes for its program), `exporting`, and `version_view` (what an exported file says about
itself).
"""
