"""TLS, authentication and authorization.

Begin with `access.py` for users and roles, and `tls_contexts.py` for which certificates are
trusted.
"""
