"""A shop whose cache, sessions and tasks are in kvstore."""
