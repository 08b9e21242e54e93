"""What the pages of the lab and of the dashboard have in common.

`site` is the web server, and `files` reads a page. `polling` asks the members of a running cluster, and
`live` turns their answers into a view. `page/` has the style, and the JavaScript that draws that view.
"""
