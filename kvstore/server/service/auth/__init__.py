"""Authenticates callers, checks their permissions, and writes the audit log.

Begin with `interceptor.py`, which admits each call by the table in `permissions.py`.
`key_checks.py` checks the keys of a request, and `audit.py` logs the outcome.
"""
