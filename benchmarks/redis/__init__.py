"""The Redis gateway beside a Valkey whose writes are as durable."""
