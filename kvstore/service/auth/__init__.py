"""Authenticates callers, checks their permissions, and writes the audit log."""
