"""The commands for a standby cluster: `mirror`, `promote` and `switchover`."""
