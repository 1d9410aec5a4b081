"""The errors of stored collections. Their messages are meant for Redis clients."""

from __future__ import annotations


class CollectionError(Exception):
    """A command on a collection has failed. The transaction's other commands are unaffected."""


class UnreadableCollection(CollectionError):
    """A collection's stored root is malformed, or a newer release wrote it."""


class ElementTooLarge(CollectionError):
    """An element of a collection exceeds the cluster's limit on the size of a value."""


class AttemptFailed(Exception):
    """A problem with a collection has ended the whole transaction attempt, not just one command."""


class StalePage(AttemptFailed):
    """A page is missing, or is not the version that its root refers to.

    Usually another transaction has changed the collection since the root was read, and this
    transaction must be retried. If the root is unchanged, the collection is damaged.
    """


class BudgetExceeded(AttemptFailed):
    """A transaction has exceeded the limit on the collection data that it may load or visit."""
