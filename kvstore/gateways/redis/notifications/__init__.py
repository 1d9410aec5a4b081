"""Keyspace notifications: their setting, the events of commands, and the expiries of keys.

Commands publish their events in their transaction, because only the command knows an event's name.
An expiry has no command, and publishing it would need an elected gateway, so each gateway watches
for expiries itself.
"""
