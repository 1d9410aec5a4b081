"""Checks the fences of writes, and records their tokens (docs/internals/protocols.md, "Fencing").

A hand-made fence is compared with the partition's record of the highest token of its lock. An exact
fence is compared with the lock's own key, or comes with a permit from the partition of that key.
"""

from typing import Final

from kvstore.codec.change import NO_PERMIT, PERMIT, ChangeResult, ChangeStatus
from kvstore.codec.command import ALL_LOCKS
from kvstore.codec.locks import OWNER_BYTES, Fence, has_lock_mark
from kvstore.codec.record import HEADER_BYTES, record_expiry_ms, version_and_create_revision
from kvstore.server.storage.apply.overlay import Overlay
from kvstore.server.storage.state.partition_state import PartitionState

LOCKED: Final = ChangeResult(ChangeStatus.HELD)
_ENDED: Final = ChangeResult(ChangeStatus.FENCED)
_LAPSED: Final = ChangeResult(ChangeStatus.LAPSED)


class Fences:
    """The fences of one partition, for one engine write."""

    __slots__ = ("_records", "_state", "tokens")

    def __init__(self, state: PartitionState, records: Overlay[bytes]) -> None:
        """`records` are the partition's current records, among which are the keys of locks."""
        self._state = state
        self._records = records
        self.tokens: Overlay[int] = Overlay(state.fence_tokens)
        """The highest token of each lock that has a record here."""

    def highest_token(self, lock: bytes) -> int:
        """Returns the highest recorded token that counts for `lock`, or 0."""
        self.tokens.fetch([lock, ALL_LOCKS])
        return max(self.tokens.get(lock) or 0, self.tokens.get(ALL_LOCKS) or 0)

    def refusal(
        self, fence: Fence, permit: bytes, rules: int, clock_ms: int, *, is_step: bool
    ) -> ChangeResult | None:
        """Returns why a write with `fence` may not be applied now, or None if it may.

        `is_step` says that the write belongs to a two-phase commit. Enforces invariant F1 of
        docs/internals/protocols.md.
        """
        lock, token, intents = fence.lock, fence.token, self._state.intents
        seen = self.highest_token(lock)
        if rules >= 2 and not fence.is_exact:
            seen = max(seen, self._token_of_holder(lock))  # which may have left no record
        if seen > token:
            return ChangeResult(ChangeStatus.FENCED, seen)
        if fence.is_exact:
            if is_step:  # the transaction compares the holder in the lock's partition
                if not fence.is_recorded:
                    return None
            elif permit != NO_PERMIT:
                if self._state.txn_statuses.may_be_aborted(*PERMIT.unpack(permit)):
                    return _LAPSED
            elif (refusal := self._refusal_unless_held(lock, token, clock_ms)) is not None:
                return refusal
        if intents.is_fenced(lock, token):
            return LOCKED
        return LOCKED if rules and intents.has_other_token(lock, token) else None

    def refusal_to_permit(self, lock: bytes, token: int, clock_ms: int) -> ChangeResult | None:
        """Returns why the holder of `lock` with `token` gets no permit, or None if it does.

        Enforces invariant F3 of docs/internals/protocols.md.
        """
        # An acquisition whose token is below the record does not wait for intents.
        if (seen := self.highest_token(lock)) > token:
            return ChangeResult(ChangeStatus.FENCED, seen)
        refusal = self._refusal_unless_held(lock, token, clock_ms)
        # An intent with a higher token would raise the record beyond the next holder's token.
        return refusal or (LOCKED if self._state.intents.has_other_token(lock, token) else None)

    def record(self, fence: Fence, token: int, *, is_step: bool) -> bool:
        """Records the `token` of an applied write with `fence`, if hand-made fences need that.
        Returns whether it has."""
        lock, is_optional = fence.lock, not fence.is_recorded
        # A step must then not raise a record, because its intent has not claimed the token.
        if is_optional and (is_step or self.tokens.get(lock) is None):  # `refusal` has fetched it
            return False
        token = max(token, self.highest_token(lock))
        self.tokens.set(lock, token)
        return True

    def _refusal_unless_held(self, lock: bytes, token: int, clock_ms: int) -> ChangeResult | None:
        if (intents := self._state.intents).writer(lock) is not None:
            return LOCKED  # that transaction may have committed
        self._records.fetch([lock])
        stored = self._records.get(lock)
        if stored is None or (0 < record_expiry_ms(stored) <= clock_ms and lock not in intents):
            return _ENDED
        holder = version_and_create_revision(stored)[1]
        if holder != token:
            return ChangeResult(ChangeStatus.FENCED, holder if holder > token else 0)
        return _ENDED if self._state.txn_statuses.predates_recovery(token) else None

    def _token_of_holder(self, lock: bytes) -> int:
        """Returns the create revision of the key `lock` if that is here, and is a lock; or 0.

        A program that counts its own tokens may keep an ordinary value under that name.
        """
        self._records.fetch([lock])
        stored = self._records.get(lock)
        if stored is None or not has_lock_mark(stored[HEADER_BYTES : HEADER_BYTES + OWNER_BYTES]):
            return 0
        return version_and_create_revision(stored)[1]
