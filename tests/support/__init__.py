"""Shared test helpers: workloads, fault injection, and fakes of the outside world."""
