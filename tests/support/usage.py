"""Lets a test interfere with a client's own transactions and locks, which the client refuses."""

from kvstore.client.base import switch_off_usage_checks


def another_client(kv):
    """Returns a view of `kv` whose calls count as those of another client."""
    view = kv.prefixed("")
    switch_off_usage_checks(view)
    return view
