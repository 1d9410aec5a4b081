"""The errors of stored collections."""

from __future__ import annotations


class StalePage(Exception):
    """A page is missing, or is not the version that its root refers to.

    Usually another transaction has changed the collection since the root was read, and this
    transaction must be retried. If the root is unchanged, the collection is damaged.
    """


class CollectionError(Exception):
    """A command cannot be carried out. The message is meant for the client."""


class UnreadableCollection(CollectionError):
    """A root is malformed, or a newer release wrote it."""


class LimitExceeded(CollectionError):
    """An element does not fit a value, or a transaction needs too many pages."""
