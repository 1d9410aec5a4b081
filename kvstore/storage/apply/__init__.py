"""The state machine: applies committed log entries to the state."""
