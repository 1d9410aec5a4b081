"""The commands that concern a connection or the gateway, and run outside of transactions."""
