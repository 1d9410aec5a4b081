"""The simulated clients, and the journal of their operations."""
