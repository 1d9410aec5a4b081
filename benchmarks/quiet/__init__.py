"""The cost of a cluster that is nearly idle."""
