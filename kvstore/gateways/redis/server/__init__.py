"""Connections: parses requests, schedules their transactions, and sends the replies."""
