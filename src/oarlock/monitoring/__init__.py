"""Observability for a member: health, status, cluster events and metrics.

`health` decides whether a member can serve requests. `pages` and `metrics` are HTTP handlers. An embedded
member serves the HTTP handlers through `listener`, and `oarlock.server` serves them on its client URLs.
`status_pages` fetches those pages. `cluster_view` combines the statuses of a cluster's members, and `doctor`
makes a diagnosis from them.
"""
