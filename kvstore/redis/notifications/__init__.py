"""Keyspace notifications: their setting, the events of commands, and the expiries of keys."""
