"""Runs a shared member's heavy queries on SQLite in *readers*: processes that the member starts and kills.

A reader opens the member's working copy read-only. It gets a query after the read barrier, and so sees a
state between that barrier and the response. Whenever no reader can do that, the member runs the query itself.

Reading order: `costs` (which queries are heavy), `pool` (gives them to readers), `link` (the member's end of
one reader), `process` (the reader's end), `messages`, `same_code` (what the member has loaded since), and
`variables` (what it has changed since).
"""
