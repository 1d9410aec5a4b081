"""The commands of the model (model.py), after kvstore/datatools/mirror/ownership.py and its users.

The search tells runs apart by their variables, so no expression keeps a result across a yield.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

from tests.datatools.mirror.model import PARTITIONS, Entry, Failed, State, Steps, World

OTHER = {"A": "B", "B": "A"}
Check = Callable[[Sequence[Entry | None]], Steps]


def require(condition: object) -> None:
    if not condition:
        raise Failed


def state_of(at: str) -> Steps:
    return (yield World.read, at, "state")


def entries_of(at: str) -> Steps:
    return (yield World.read, at, "entries")


def claim_for_mirror(run: str, target: str) -> Steps:
    found = yield from state_of(target)
    require(not found.is_promoting if found else not (yield World.read, target, "has_keys"))
    state = (found or State(run))._replace(run=run)
    require((yield World.swap_state, target, found, state, "mirror"))
    return state


def apply_mark(
    target: str, state: State, mark: object, *, is_suspect: bool = False, looks: bool = False
) -> Steps:
    new = State(state.run, True, may_be_half_restored=is_suspect, is_read_only=state.is_read_only)
    require((yield World.apply_mark, target, mark, state, new, looks))
    return new


def claim_for_promotion(run: str, at: str, found: State | None, *, force: bool) -> Steps:
    require(found)
    if not (force or found.is_promoting):
        require(found.has_mark and not found.is_former_source)
    state = found._replace(run=run, is_promoting=True)
    require((yield World.swap_state, at, found, state, "mirror"))
    return state


def change(run: str, at: str, partition: int, entry: Entry | None, check: Check) -> Steps:
    """Changes an entry by compare-and-set: `check` runs after the version was read."""
    while True:
        yield from check((yield World.read_versions, at, run, (partition,)))
        if (yield World.set_entry, at, partition, entry, run):
            return


def fence_out_others(at: str, found: Entry | None, run: str) -> Steps:
    if found and found.run != run and found.role != "standby":
        yield World.fence_out, at, found


def take(run: str, at: str, mine: Entry, check: Check) -> Steps:
    """Sets `mine` in partition 0 if `check` allows that, and then in the other partition."""

    def check_first(entries: Sequence[Entry | None]) -> Steps:
        yield from check(entries)
        yield from fence_out_others(at, entries[0], mine.run)

    def check_other(entries: Sequence[Entry | None]) -> Steps:
        require(entries[0] == mine)
        yield from fence_out_others(at, entries[1], mine.run)

    yield from change(run, at, 0, mine, check_first)
    yield from change(run, at, 1, mine, check_other)


def release(run: str, at: str, mine: Entry) -> Steps:
    def check(entries: Sequence[Entry | None]) -> Steps:
        require(entries[0] in (mine, None))
        yield from ()

    yield from change(run, at, 1, None, check)
    with suppress(Failed):
        yield from change(run, at, 0, None, check)


def start_mirror(run: str, source: str, *, overwrite: bool = False) -> Steps:
    def require_no_loop() -> Steps:
        require(not (yield from state_of(source)))
        require(all(e is None or e.role != "decided" for e in (yield from entries_of(source))))

    yield from require_no_loop()
    target = OTHER[source]
    if overwrite:
        found = yield from state_of(target)
        state = State(run)
        require((yield World.swap_state, target, found, state, "mirror"))
        yield World.take_baseline, target, True
    else:
        state = yield from claim_for_mirror(run, target)
    try:
        yield from require_no_loop()
        if not (state.has_mark or overwrite):
            require(not (yield World.read, target, "has_keys"))
            require(not (yield World.read, target, "was_promoted"))
    except Failed:
        if not state.has_mark:
            yield World.swap_state, OTHER[source], state, None, "mirror"
        raise
    return state


def mirror(run: str, source: str) -> Steps:
    state = yield from start_mirror(run, source)
    first, _other = yield World.read_versions, source, run, (0,)
    mark = yield World.take_mark, source
    require((run, 0) in (yield World.read, source, "versions"))  # or else it takes another
    is_suspect = bool(first and first.role == "restore")
    yield from apply_mark(OTHER[source], state, mark, is_suspect=is_suspect, looks=True)


def read_only_mirror(run: str, source: str, *, overwrite: bool = False) -> Steps:
    def check(entries: Sequence[Entry | None]) -> Steps:
        require(all(each is None or each.role == "standby" for each in entries))
        require((yield from state_of(target)) == state)

    target = OTHER[source]
    found = yield from start_mirror(run, source, overwrite=overwrite)
    state = found._replace(is_read_only=True)
    require((yield World.swap_state, target, found, state, "mirror"))
    for partition in PARTITIONS:
        yield from change(run, target, partition, Entry("standby", "read-only"), check)
    mark = yield World.take_mark, source
    require(not (yield World.read, target, "has_stray_write"))
    yield from apply_mark(target, state, mark)


def failback(run: str, source: str) -> Steps:
    yield from read_only_mirror(run, source, overwrite=True)
    yield from switchover(run, source)


def end_mirroring(run: str, at: str, found: State | None, *, force: bool = False) -> Steps:
    def check(_entries: object) -> Steps:
        require((yield from state_of(at)) == state)

    state = yield from claim_for_promotion(run, at, found, force=force)
    yield (World.accept_half_restore if force else World.check_whole), at
    if state.is_read_only or any(e and e.role == "standby" for e in (yield from entries_of(at))):
        for partition in PARTITIONS:
            yield from change(run, at, partition, None, check)
    yield World.record_promotion, at
    require((yield World.swap_state, at, state, None, "mirror"))


def promote(run: str, at: str) -> Steps:
    require(all(e is None or e.role == "standby" for e in (yield from entries_of(at))))
    found = yield from state_of(at)
    require(found and (found.is_promoting or not found.may_be_half_restored))
    yield (World.warn_of_two_primaries,)
    yield from end_mirroring(run, at, found)
    yield World.hand_over, at


def force(run: str, at: str) -> Steps:
    mine = Entry("force", run)

    def say_what_is_given_up(entries: Sequence[Entry | None]) -> Steps:
        if any(each and each.role in ("decided", "force") for each in entries):
            yield (World.warn_of_two_primaries,)

    def require_mine(entries: Sequence[Entry | None]) -> Steps:
        require(entries[0] in (mine, Entry("standby", run)))
        yield from ()

    entries = yield from entries_of(at)
    state = yield from state_of(at)
    require(state or any(entries))
    if any(each and not (state and each.role == "standby") for each in entries):
        yield from take(run, at, mine, say_what_is_given_up)
        if not (state := (yield from state_of(at))):
            yield World.accept_half_restore, at
            yield from release(run, at, mine)
            return
        yield from take(run, at, Entry("standby", run), require_mine)
    yield (World.warn_of_two_primaries,)
    yield from end_mirroring(run, at, (yield from state_of(at)), force=True)
    yield World.hand_over, at


def restore(run: str, at: str) -> Steps:
    mine, inherited = Entry("restore", run), False

    def check(entries: Sequence[Entry | None]) -> Steps:
        nonlocal inherited
        require(all(each is None or each.role == "restore" for each in entries))
        inherited |= any(each not in (None, mine) for each in entries)
        require(not (yield from state_of(at)))

    yield from take(run, at, mine, check)
    if (yield World.read, at, "has_dead_transaction") or (yield from state_of(at)):
        if not inherited:
            yield from release(run, at, mine)
            yield World.check_lifted, at, run
        raise Failed
    undone = yield World.plan_restore, at
    for partition in PARTITIONS:
        require((yield World.restore, at, partition, mine, undone))
    require((yield from entries_of(at)) == (mine, mine))
    yield from release(run, at, mine)


def decision(source: str, entries: Sequence[Entry | None]) -> Steps:
    """Returns the entry that shows a decided switchover, or None."""
    first = entries[0]
    if first and first.role == "standby":
        state = yield from state_of(source)
        return first if state and state.is_former_source and not state.is_promoting else None
    return first if first and first.role == "decided" else None


def decide(run: str, source: str) -> Steps:
    target, paused, decided = OTHER[source], Entry("paused", run), Entry("decided", run)

    def may_pause(entries: Sequence[Entry | None]) -> Steps:
        require(all(each is None or each.role in ("paused", "standby") for each in entries))
        require(not (yield from state_of(source)))

    def may_decide(entries: Sequence[Entry | None]) -> Steps:
        require(entries == (paused, paused))
        require((yield from state_of(target)) == state)

    yield from may_pause((yield from entries_of(source)))
    state = yield from start_mirror(run, source)
    try:
        yield from take(run, source, paused, may_pause)
        require(not (yield from state_of(source)))
        mark = yield World.take_mark, source
        state = yield from apply_mark(target, state, mark, looks=True)
        yield World.take_baseline, source
        yield from change(run, source, 0, decided, may_decide)
    except Failed:
        if (found := (yield from state_of(target))) and not found.is_promoting:
            yield from release(run, source, paused)
        raise


def switchover(run: str, source: str) -> Steps:
    target = OTHER[source]

    def require_decision(entries: Sequence[Entry | None] = ()) -> Steps:
        entry = yield from decision(source, entries or (yield from entries_of(source)))
        require(entry)
        return entry

    def require_same(entries: Sequence[Entry | None]) -> Steps:
        require(entries[0] == entry)
        yield from ()

    if not (yield from decision(source, (yield from entries_of(source)))):
        yield from decide(run, source)
    entry = yield from require_decision()
    if entry.role == "decided":
        yield from change(run, source, 1, entry, require_same)
        standby = State(run, has_mark=True, is_former_source=True)
        yield World.swap_state, source, None, standby, entry
    if found := (yield from state_of(target)):
        yield from require_decision()
        yield from end_mirroring(run, target, found)
    if (yield from state_of(source)):
        yield from change(run, source, 0, Entry("standby", "moved"), require_decision)
        yield from change(run, source, 1, Entry("standby", "moved"), require_decision)
    yield from require_decision()
    yield World.hand_over, target, source
