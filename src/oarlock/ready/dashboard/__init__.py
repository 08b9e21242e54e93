"""The page of `oarlock replica dashboard`, with the queues, locks, sizes and members of a cluster.

`links` keeps a connection to each member, `members` turns their statuses into the lab's live view, and
`reader` follows the structures and locks. `views` shapes those for the page in `page/`, `actions` carries out
its buttons, and `site` serves it all.
"""
