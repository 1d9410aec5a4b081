"""The names of an archive's files, from which a listing alone tells what can be restored.

```
bases/MARK-FIRST-CHAIN-TIME-BYTES.backup
increments/THOUSANDS/NUMBER-WRITER-TIME-BYTES[-CAUSE-TIME].increment
users/MARK-WRITER-TIME.users, or .gap
users.json
```
"""

import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import StrEnum, unique
from operator import itemgetter
from typing import Final, NamedTuple

BASES: Final = "bases"
INCREMENTS: Final = "increments"
USERS: Final = "users"
USERS_INDEX: Final = "users.json"

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_TIME: Final = r"(\d{8}T\d{6}\.\d{3}Z)"
_BASE: Final = re.compile(rf"{BASES}/(\d{{12}})-(\d+)-(\d+)-{_TIME}-(\d+)\.backup")
_INCREMENT: Final = re.compile(
    rf"{INCREMENTS}/\d{{9}}/(\d{{12}})-(\d+)-{_TIME}-(\d+)(?:-([a-z]+)-{_TIME})?\.increment"
)
_USERS: Final = re.compile(rf"{USERS}/(\d{{12}})-(\d{{9}})-{_TIME}\.(users|gap)")
_STEM: Final = rf"{INCREMENTS}/[0-9]{{9}}/[0-9]{{12}}"
_PLAIN_END: Final = r"[0-9T.]{19}Z-[0-9]+\.increment"
_PLAIN_LINES: Final = re.compile(rf"{_STEM}(-[0-9]+-){_PLAIN_END}(?:\n{_STEM}\1{_PLAIN_END})*")
_DIGITS_OF_NUMBER: Final = itemgetter(slice(len(INCREMENTS) + 11, len(INCREMENTS) + 23))
_SIZE: Final = re.compile(r"Z-([0-9]+)")


@unique
class Cause(StrEnum):
    """Why a mark does not directly follow the one before. All but STALL begin a new chain."""

    STALL = "stall"
    FIRST = "first"
    HISTORY = "history"
    RECOVERY = "recovery"
    ROLLBACK = "rollback"
    CLOCK = "clock"
    DAMAGE = "damage"

    @property
    def explanation(self) -> str:
        """The cause in words."""
        return _EXPLANATIONS[self]

    @property
    def is_loss(self) -> bool:
        """Whether the cluster may have lost writes that the earlier marks have."""
        return self in (Cause.RECOVERY, Cause.ROLLBACK)


_EXPLANATIONS: Final = {
    Cause.STALL: "the backup did not run, or could not reach the cluster or its files",
    Cause.FIRST: "the backup began",
    Cause.HISTORY: "the backup fell too far behind the cluster's changes",
    Cause.RECOVERY: "the cluster was recovered",
    Cause.ROLLBACK: "the cluster was rolled back",
    Cause.CLOCK: "the clock was set back",
    Cause.DAMAGE: "the newest increment was damaged or missing",
}


class Interruption(NamedTuple):
    """A span of time before a mark, for which the cluster's state is not known."""

    cause: Cause
    since_ms: int
    """The last time at which the previous mark was known to be the cluster's state."""


@dataclass(frozen=True, slots=True)
class Increment:
    """The file with the changes that lead to one mark."""

    number: int
    """Counts the marks of the archive, from 1 on."""
    writer: int
    """Counts the processes that have written to the archive."""
    time_ms: int
    size: int
    interruption: Interruption | None = None

    @property
    def begins_chain(self) -> bool:
        """Whether changes before this mark are unknown, so that no earlier base leads to it."""
        return self.interruption is not None and self.interruption.cause is not Cause.STALL

    @property
    def name(self) -> str:
        """The file's name in the store."""
        fields = f"{self.writer}-{_encode_time(self.time_ms)}-{self.size}"
        if self.interruption is not None:
            fields += f"-{self.interruption.cause}-{_encode_time(self.interruption.since_ms)}"
        return f"{increment_stem(self.number)}-{fields}.increment"


@dataclass(frozen=True, slots=True)
class Base:
    """A backup of all keys. With the increments from `first` to `mark`, it gives that mark."""

    mark: int
    first: int
    chain: int
    """The number of the increment that began the chain."""
    time_ms: int
    """The time of `mark`."""
    size: int

    @property
    def name(self) -> str:
        """The file's name in the store."""
        time = _encode_time(self.time_ms)
        return f"{base_stem(self.mark)}-{self.first}-{self.chain}-{time}-{self.size}.backup"


@dataclass(frozen=True, slots=True)
class UsersVersion:
    """The file with the users and roles from `time_ms` on."""

    mark: int
    """The number of the newest mark at that time."""
    writer: int
    time_ms: int
    is_gap: bool
    """Whether the file is empty, and says that the users are unknown from that time on."""

    @property
    def name(self) -> str:
        """The file's name in the store."""
        stem = f"{USERS}/{self.mark:012d}-{self.writer:09d}-{_encode_time(self.time_ms)}"
        return f"{stem}.{'gap' if self.is_gap else 'users'}"


def base_stem(mark: int) -> str:
    """Returns how the name of the base for `mark` begins."""
    return f"{BASES}/{mark:012d}"


def increment_stem(number: int) -> str:
    """Returns how the name of the increment `number` begins."""
    return f"{INCREMENTS}/{number // 1000:09d}/{number:012d}"


def parse_base(name: str) -> Base | None:
    """Returns the base with this name, or None for a foreign file."""
    if (found := _BASE.fullmatch(name)) is None:
        return None
    mark, first, chain, time, size = found.groups()
    try:
        return Base(int(mark), int(first), int(chain), _decode_time(time), int(size))
    except ValueError:
        return None


def parse_increment(name: str) -> Increment | None:
    """Returns the increment with this name, or None for a foreign file."""
    if (found := _INCREMENT.fullmatch(name)) is None:
        return None
    number, writer, time, size, cause, since = found.groups()
    try:
        interruption = Interruption(Cause(cause), _decode_time(since)) if cause else None
        return Increment(int(number), int(writer), _decode_time(time), int(size), interruption)
    except ValueError:
        return None


def parse_users(name: str) -> UsersVersion | None:
    """Returns the version of the users with this name, or None for a foreign file."""
    if (found := _USERS.fullmatch(name)) is None:
        return None
    mark, writer, time, kind = found.groups()
    try:
        return UsersVersion(int(mark), int(writer), _decode_time(time), kind == "gap")
    except ValueError:
        return None


def plain_run(names: list[str], sizes: list[int] | None) -> range:
    """Returns the numbers of the files `names`, which ascend, if all are consecutive increments of
    one writer, without an interruption, and of the right `sizes`. Otherwise the range is empty.

    This is many times faster than `parse_increment` for each name.
    """
    if not _PLAIN_LINES.fullmatch(lines := "\n".join(names)):
        return range(0)
    run = range(int(_DIGITS_OF_NUMBER(names[0])), int(_DIGITS_OF_NUMBER(names[-1])) + 1)
    is_plain = len(run) == len(names) == len(set(map(_DIGITS_OF_NUMBER, names)))
    has_sizes = sizes is None or sizes == list(map(int, _SIZE.findall(lines)))
    return run if is_plain and has_sizes else range(0)


def unix_ms(moment: datetime) -> int:
    """Returns the Unix time of `moment`, which has a time zone, in whole milliseconds."""
    return (moment - _EPOCH) // _MILLISECOND


def format_time(time_ms: int) -> str:
    """Returns a Unix time as `--at` takes it: in this machine's time zone, with the offset."""
    return (_EPOCH + time_ms * _MILLISECOND).astimezone().isoformat(" ", "milliseconds")


def _encode_time(time_ms: int) -> str:
    return f"{_EPOCH + time_ms * _MILLISECOND:%Y%m%dT%H%M%S}.{time_ms % 1000:03d}Z"


def _decode_time(text: str) -> int:
    return unix_ms(datetime.fromisoformat(text))
