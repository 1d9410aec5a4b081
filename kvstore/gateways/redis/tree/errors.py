"""The errors of stored collections. Their messages are meant for Redis clients."""


class UnreadableCollection(Exception):
    """A collection's stored root is malformed, or a newer release wrote it."""


class AttemptFailed(Exception):
    """A problem with a collection has ended the whole transaction attempt, not just one command."""


class StalePage(AttemptFailed):
    """A page is missing, or is not the version that its root refers to.

    Usually another transaction has changed the collection since the root was read, and this
    transaction must be retried. If the root is unchanged, the collection is damaged.
    """


class BudgetExceeded(AttemptFailed):
    """A transaction has exceeded the limit on the collection data that it may load or visit."""
