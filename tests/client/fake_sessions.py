"""The state machine's half of exactly-once writes, as it is promised (docs/use/guarantees.md)."""

from collections.abc import Callable
from dataclasses import dataclass, field

from kvstore.codec.command import RequestId
from kvstore.codec.results import CommandOutcome, encode_refusal

WINDOW = 256


@dataclass
class FakeSession:
    lowest: int = 1
    results: dict[int, bytes] = field(default_factory=dict)
    active_at: int = 0


@dataclass
class FakeSessions:
    """The write sessions of one partition. `applied` lists the request ids of all applied commands,
    in order."""

    by_client: dict[bytes, FakeSession] = field(default_factory=dict)
    forgotten_at: int = 0
    applied: list[RequestId] = field(default_factory=list)
    repeated: int = 0
    """How often a stored result was returned for a retry."""

    def apply(self, request_id: RequestId | None, index: int, do: Callable[[], bytes]) -> bytes:
        """Returns the result of the command with `request_id` at `index`. Calls `do` at most once
        per request id."""
        if request_id is None:
            return do()
        session = self.by_client.get(request_id.client)
        if session is None:
            if request_id.opened_after < self.forgotten_at:
                return encode_refusal(CommandOutcome.SESSION_UNKNOWN, index)
            session = self.by_client[request_id.client] = FakeSession()
        session.active_at = index
        session.lowest = max(session.lowest, request_id.lowest)
        for sequence in [each for each in session.results if each < session.lowest]:
            del session.results[sequence]
        if request_id.sequence < session.lowest:
            return encode_refusal(CommandOutcome.FORGOTTEN, index)
        known = session.results.get(request_id.sequence)
        if known is not None:
            self.repeated += 1
            return known
        if request_id.sequence >= session.lowest + WINDOW:
            return encode_refusal(CommandOutcome.WINDOW_FULL, index)
        self.applied.append(request_id)
        result = session.results[request_id.sequence] = do()
        return result

    def forget(self) -> None:
        """Forgets all sessions."""
        for session in self.by_client.values():
            self.forgotten_at = max(self.forgotten_at, session.active_at)
        self.by_client.clear()
