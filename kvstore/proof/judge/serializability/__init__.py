"""Decides whether transactions are strictly serializable, and names the anomaly if not.

Begin with `transactions.py`.
"""
