"""The gateways for Redis and HTTP, which are layers on the client."""
