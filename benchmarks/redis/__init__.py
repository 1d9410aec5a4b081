"""Compares the Redis gateway with a Valkey whose writes are equally durable."""
