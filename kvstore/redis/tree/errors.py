"""The errors of stored collections. Their messages are meant for Redis clients."""

from __future__ import annotations


class CollectionError(Exception):
    """One command has failed. Other commands of the transaction are not affected."""


class UnreadableCollection(CollectionError):
    """A root is malformed, or a newer release wrote it."""


class ElementTooLarge(CollectionError):
    """An element does not fit in a value."""


class AttemptFailed(Exception):
    """The whole transaction cannot continue."""


class StalePage(AttemptFailed):
    """A page is missing, or is not the version that its root refers to.

    Usually another transaction has changed the collection since the root was read, and this
    transaction must be retried. If the root is unchanged, the collection is damaged.
    """


class TooMuchWork(AttemptFailed):
    """The transaction has exceeded its budget."""
