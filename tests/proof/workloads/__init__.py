"""Workloads against stores in memory."""
