"""Which code the members run, and when a version of the class or a feature level begins.

`code_identity` describes a class's code, with the help of `code_walk`. The members exchange their reports in
a `peer_table`. `peer_code` collects the classes, and `code_rules` says what follows from them. `call_probes`
and `sender_checks` keep out the calls that other code would misread. `rollout` switches to a new version, and
`features` to a new feature level. `logged_calls` and `refusals` explain why code does not fit its data.
"""
