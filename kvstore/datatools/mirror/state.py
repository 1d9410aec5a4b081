"""A mirror's state, which it stores as JSON in the target cluster. Does no I/O."""

from typing import Any, Final, Literal, Self

from pydantic import BaseModel, ConfigDict, ValidationError

from kvstore.client.admin.following.positions import Position
from kvstore.client.admin.following.user_changes import FollowedUsers
from kvstore.cluster.partition.map import ClusterMap
from kvstore.codec.byteslist import CodecError
from kvstore.codec.tokens import decode_watch_cursor

STRAYS_NAMED: Final = 5
OVERWRITE_HINT: Final = (
    "--overwrite replaces its keys by those of the source, and deletes all others"
)


class MirrorState(BaseModel):
    """What a standby holds, and where its mirror continues."""

    model_config = ConfigDict(frozen=True, ser_json_bytes="hex", val_json_bytes="hex")

    format: Literal[2] = 2
    owner: str
    """The random id of the process that has claimed the target."""
    source: str
    """The id of the source cluster."""
    upstream: tuple[str, ...] = ()
    """The ids of the clusters that the source itself mirrors, directly or not."""
    target: str = ""
    """The id of the cluster that this state describes; empty if release 0.3.0 wrote it."""
    target_recovery_index: int = 0
    position: Position | None = None
    """The source's changes up to here are applied or stored. None before the first copy begins."""
    copy_from: bytes | None = b""
    """The first key that a full copy has yet to compare, or None if there is no full copy."""
    mark: dict[int, int] | None = None
    """The source's revisions at the mark that the target has, once it has applied a whole stored
    increment. None if the target has no state that the source ever had."""
    complete_ms: int = 0
    """The target has every write of the source from before this Unix time."""
    stored_chunks: int = 0
    """The length of the stored increment. The increment is whole unless a full copy goes on."""
    expiries_since: dict[int, int] | None = None
    """The target's own revisions, after which a key may have changed only in the target."""
    checked: dict[int, int] | None = None
    """The target's own revisions, up to which it has no stray write (strays.py). None if that is
    unknown, as in a state of release 0.5.0."""
    unfinished: bytes = b""
    """The digests of the mirror's writes after `checked`, apart from the stored increment's."""
    strays: tuple[bytes, ...] = ()
    """The beginnings of a few keys in which the target was found to differ from its mark."""
    may_be_read_only: bool = False
    """Whether a mirror has begun to make the prefix read-only."""
    is_protected: bool = False
    """Whether the prefix has been read-only since `checked`."""
    may_have_had_ttls: bool = True
    """False only if the target has never got a key with a TTL, so that none can have expired."""
    refusal: str = ""
    """Why mirroring has stopped for good, if it has."""
    is_switching: bool = False
    """Whether the owner is a switchover, which may have made the source read-only."""
    is_promoting: bool = False
    """Whether a promotion has begun, after which no mirror may continue."""
    is_former_source: bool = False
    """Whether a switchover has made this cluster the standby, and no mirror has run since."""
    may_be_half_restored: bool = False
    """Whether `restore --replace` may have been at work in the source at `mark`."""
    has_source_moved: bool = False
    """Whether a switchover has moved the source's keys to a third cluster."""
    users: FollowedUsers | None = None
    """None until the mirror has compared the users."""

    @property
    def has_whole_increment(self) -> bool:
        """Whether the target must apply the stored increment to reach `mark`."""
        return self.stored_chunks > 0 and self.copy_from is None

    def changed(self, **fields: Any) -> Self:
        """Returns a copy with other values for `fields`."""
        return self.model_copy(update=fields)

    def for_target(self, cluster: ClusterMap) -> Self:
        """Returns the state as it holds for the target `cluster`, which may have lost writes."""
        state = self.changed(
            target=cluster.cluster_id, target_recovery_index=cluster.recovery_index
        )
        if state == self:
            return state
        state = state.changed(checked=None, is_protected=False)
        if self.target != cluster.cluster_id:
            return state
        # The state may have lost the record of earlier writes, but not of those after the recovery.
        if self.checked is not None and not self.has_whole_increment:
            first = cluster.recovery_index
            state = state.changed(checked={p: max(at, first) for p, at in self.checked.items()})
        return state.changed(mark=None, copy_from=b"", stored_chunks=0, expiries_since=None)

    def encode(self) -> bytes:
        """Returns the value of the state key."""
        return self.model_dump_json().encode()


class _FirstFormat(BaseModel):
    """The state of a mirror of release 0.3.0, which followed a watch instead of marks."""

    format: Literal[1]
    source: str
    owner: str
    cursor: str | None
    has_stale_keys: bool
    recovery_index: int

    def upgraded(self) -> MirrorState:
        """Returns the state in today's format. The next increment takes the target to a mark."""
        state = MirrorState(owner=self.owner, source=self.source)
        if self.cursor is None:
            return state.changed(position=Position(self.source, self.recovery_index, {}))
        cursor = decode_watch_cursor(self.cursor)
        is_copying = self.has_stale_keys or cursor.covered is not None
        return state.changed(
            position=Position(self.source, self.recovery_index, dict(cursor.revisions)),
            copy_from=b"" if is_copying else None,
        )


def decode_state(value: bytes) -> MirrorState | None:
    """Returns the state in the value of a state key, or None if this release cannot read it."""
    try:
        return _FirstFormat.model_validate_json(value).upgraded()
    except ValidationError, CodecError:
        pass
    try:
        return MirrorState.model_validate_json(value)
    except ValidationError:
        return None
