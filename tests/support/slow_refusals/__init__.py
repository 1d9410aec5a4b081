"""Imitates how slowly Windows reports a refused connection; see sitecustomize.py."""
