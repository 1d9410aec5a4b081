"""What clients and nodes both know of locks: their fences, and the marks in their values."""

from dataclasses import dataclass
from re import fullmatch
from typing import Any, Final

from kvstore.errors import InvalidArgument

OWNER_BYTES: Final = 16
"""The size of the owner's id, with which the value begins."""
OWNER_RANDOM_BYTES: Final = 8
UNNAMED_MARK: Final = b"\xfflck\0id:"
NAMED_MARK: Final = b"\xfflck\0by:"
"""One of the two marks follows the random bytes of a lock's value. Locks that were stored before
0.6.0 have more random bytes instead."""

_HAND_MADE: Final = "plain"
_EXACT: Final = "exact"
_RECORDED: Final = "recorded"
_FENCE_TEXT: Final = r"(plain|exact|recorded)-([0-9]{1,19})-((?:[0-9a-f]{2})+)"


@dataclass(frozen=True, slots=True)
class Fence:
    """Evidence that the writer holds a lock. Take it from `Lock.fence` or `Term.fence`.

    Such a fence is *exact*: a write with it never takes effect after a later holder has acquired
    the lock. To hand it to another process, use `to_text`, or serialize all of its fields.

    `Fence(lock, token)` is a *hand-made* fence, for programs that count their own tokens. A
    partition refuses it only after a higher hand-made token has reached that partition, or while it
    has a later holder's lock. So never rebuild a lock's fence from its name and token.
    """

    lock: bytes
    """The lock's name."""
    token: int
    """Starts at 1, and is larger for each later holder."""
    is_exact: bool = False
    """Whether a write requires that the acquisition with `token` still holds the lock."""
    is_recorded: bool = True
    """Whether each written partition keeps the token forever, as hand-made fences need."""

    def to_text(self) -> str:
        """Returns the fence as a word of letters, digits and dashes, which `from_text` reads."""
        kind = _RECORDED if self.is_recorded else _EXACT
        return f"{kind if self.is_exact else _HAND_MADE}-{self.token}-{self.lock.hex()}"

    @staticmethod
    def from_text(text: str | bytes) -> Fence:
        """Returns the fence from which `to_text` has made `text`, which may be a str or bytes.
        `kvstore lock` puts such text into the variable KVSTORE_LOCK_FENCE. Raises InvalidArgument.
        """
        word = text.decode("latin-1") if isinstance(text, bytes) else text
        found = fullmatch(_FENCE_TEXT, str(word).strip())
        if found is None:
            raise InvalidArgument(
                f"{text!r:.80} is not a fence; give what `lock.fence.to_text()` returns, or the"
                " variable KVSTORE_LOCK_FENCE of `kvstore lock`"
            )
        kind = found[1]
        return Fence(bytes.fromhex(found[3]), int(found[2]), kind != _HAND_MADE, kind != _EXACT)

    def __setstate__(self, state: list[Any] | dict[str, Any]) -> None:
        """Loads a pickle. One of 0.16.0 has two fields, which its compiled build puts in a dict."""
        Fence.__init__(self, *(state.values() if isinstance(state, dict) else state))


def has_lock_mark(value: bytes) -> bool:
    """Returns whether `value` is that of a lock's key."""
    return value.startswith((UNNAMED_MARK, NAMED_MARK), OWNER_RANDOM_BYTES)
