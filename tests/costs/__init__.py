"""The work of everyday calls, counted in simulation."""
