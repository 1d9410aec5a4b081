"""Decides whether the operations on one key are linearizable, with a counterexample if not.

Begin with `decide.py`.
"""
