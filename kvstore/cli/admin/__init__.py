"""Commands for operators of a running cluster."""
