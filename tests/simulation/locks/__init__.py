"""Locks and their fences, on scripted clusters in virtual time."""
