"""What a gateway knows about where unused pages may be, so that its sweeper need not search."""

import asyncio
import math
from operator import itemgetter
from typing import Final

SUSPECTS_MAX: Final = 32_768
"""The most collections of one database that await a check, and the most blind writes."""
CHECKS_PER_HINT: Final = 4
"""How many collections the sweeper checks for each sign that some collection may be gone."""


class DatabasePlan:
    """The sweeper's work in one database.

    *Suspects* are collections that may be gone, now or when their TTL ends. A *blind write* has
    not read its key, so only a search of the registry tells whether it has replaced a collection.
    The *walk* goes round the registry for all others, as far as its budget allows.
    """

    def __init__(self) -> None:
        self.suspects: dict[bytes, float] = {}
        """When to check each collection, by its id."""
        self.due_s = math.inf
        """No suspect or garbage list needs a visit before this time."""
        self.blind_writes: set[int] = set()
        """The hashes of the keys that were written blindly since the last search."""
        self.search_s = 0.0
        """The earliest time for the next search."""
        self.position = b""
        """The last registry key that the walk has passed; empty at the start."""
        self.budget = 0.0
        """How many live collections the walk may still check."""
        self.needs_full_walk = True
        self.recovery = 0
        """The cluster's recovery index at the last visit."""
        self.is_being_swept = False
        self.has_logged_mirror = False
        """Whether the gateway has logged that it leaves the database to a mirror."""

    @property
    def has_room_for_ttls(self) -> bool:
        """Whether the walk should ask for TTLs, to add suspects."""
        return len(self.suspects) < SUSPECTS_MAX // 2

    def is_due(self) -> bool:
        """Returns whether a visit would have anything to do."""
        return (
            self.needs_full_walk or self.budget > 0 or self.expects_garbage() or self.needs_search()
        )

    def needs_search(self) -> bool:
        """Returns whether to search the registry for the keys of blind writes now."""
        return bool(self.blind_writes) and self.search_s <= asyncio.get_running_loop().time()

    def expects_garbage(self) -> bool:
        """Returns whether a suspect or a garbage list may need a visit now."""
        return self.due_s <= asyncio.get_running_loop().time()

    def note_pages(self) -> None:
        """Records that a command has changed pages, and so may have left a garbage list."""
        self.due_s = 0.0

    def note_blind_write(self, key: bytes) -> None:
        """Records a blind write of the cluster key `key`. Too many are left to the walk."""
        if len(self.blind_writes) < SUSPECTS_MAX:
            self.blind_writes.add(hash(key))
        else:
            self.budget += CHECKS_PER_HINT

    def suspect(self, collection_id: bytes, after_s: float = 0.0) -> None:
        """Has the collection checked after `after_s`.

        With too many suspects, the half that is due last is left to the walk.
        """
        due_s = self.suspects[collection_id] = asyncio.get_running_loop().time() + after_s
        self.due_s = min(self.due_s, due_s)
        if len(self.suspects) > SUSPECTS_MAX:
            kept = sorted(self.suspects.items(), key=itemgetter(1))[: SUSPECTS_MAX // 2]
            self.budget += CHECKS_PER_HINT * (len(self.suspects) - len(kept))
            self.suspects = dict(kept)

    def take_due(self) -> list[bytes]:
        """Removes and returns the suspects whose time has come."""
        now_s = asyncio.get_running_loop().time()
        if now_s < self.due_s:
            return []
        due = [each for each, due_s in self.suspects.items() if due_s <= now_s]
        for each in due:
            del self.suspects[each]
        self.due_s = min(self.suspects.values(), default=math.inf)
        return due
