"""State and constants that the sync and async client fixtures share."""

from dataclasses import dataclass
from typing import Final

CLIENT_TIMEOUT_S: Final = 20.0
"""The clients' timeout. It is generous, because test machines are often busy."""
EVERYTHING: Final = b""
"""The lowest possible key: a range that starts here covers all keys."""


@dataclass(slots=True)
class Freshness:
    """Records whether the cluster has been emptied for the current test.

    Only a test's first client empties the cluster, so data that one fixture writes survives when
    another fixture requests a client.
    """

    done: bool = False
