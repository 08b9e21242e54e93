"""The state backends of the dispatcher: `objects` for a `StateMachine`, and `bytes` for a `Machine`."""
