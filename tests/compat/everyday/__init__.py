"""Everyday command lines, and the means to run them with any release."""
