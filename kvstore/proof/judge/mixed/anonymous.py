"""Matches calls that consist of one delete or touch to their events in the change stream.

Such a call writes no unique value, so its event does not identify the call. The matching has
two requirements. Each event must be matched to a different call. Each call that reported that
its key existed must be matched to a different event. The requirements are checked separately:
if each can be met, a single matching meets both (the Mendelsohn-Dulmage theorem).

A batch of deletes takes part once for each key that it reports as deleted.
"""

from collections.abc import Hashable, Mapping, Sequence
from math import inf

from kvstore.proof.judge.call import AccessAction, KeyAccess, MixedCall
from kvstore.proof.judge.mixed.model import replay
from kvstore.proof.judge.mixed.reference import RecordedCall, ReferenceStream
from kvstore.proof.judge.mixed.schedule import Contradiction
from kvstore.proof.judge.mixed.timeline import KeyState
from kvstore.proof.judge.mixed.writes import WriteTimelines
from kvstore.proof.judge.operation import Operation, OpOutcome


def is_anonymous(call: MixedCall) -> bool:
    """Returns whether `call` is a single delete or touch that may have changed its key.

    Such a call writes no unique value, so its change in the stream does not identify it.
    """
    if len(call.writes) != 1 or len(call.by_key()) != 1 or call.refusal or call.is_batch_delete:
        return False
    (access,) = call.writes
    return access.action in (AccessAction.DELETE, AccessAction.TOUCH) and access.result != 0


def match_anonymous(
    calls: Sequence[RecordedCall], writes: WriteTimelines, reference: ReferenceStream
) -> dict[int, KeyState]:
    """Matches single-key deletes and touches to the change events that they caused.

    These events are *anonymous*: nothing in them identifies the call. The result maps the
    `id()` of each acknowledged call to the earliest key state that the call may have
    produced. Raises Contradiction if the calls and events cannot be matched.
    """
    authors: dict[KeyState, list[tuple[int, int]]] = {
        state: []
        for state in writes.anonymous
        # Skip recent transactions: the changes that identify their calls may lie past the end of
        # the recorded stream.
        if not (state.change and state.change.transaction)
        or state.moment.latest_ns < reference.complete_ns
    }
    acknowledged: dict[tuple[int, int], list[KeyState]] = {}
    for number, (operation, call) in enumerate(calls):
        if call.is_batch_delete:
            changes = len(call.accesses) if call.count is None else call.count
        elif is_anonymous(call) and operation.outcome is not OpOutcome.FAIL:
            changes = 1
        else:
            continue
        states = [
            state
            for accesses in call.by_key().values()
            for state in _candidates(operation, accesses, writes)
            if state in authors
        ]
        slots = [(number, each) for each in range(changes)]
        for state in states:
            authors[state] += slots
        if reference.covers(operation) and call.refusal is None:
            acknowledged.update(dict.fromkeys(slots, states))
    if (unexplained := _find_unmatched(authors)) is not None:
        operations = [calls[number][0] for number, _ in authors[unexplained]]
        raise Contradiction(f"no call is left to explain {unexplained.moment.label}", *operations)
    if (lost := _find_unmatched(acknowledged)) is not None:
        raise Contradiction("an acknowledged write has no change of its own", calls[lost[0]][0])
    return {
        id(calls[number][1]): states[0]
        for (number, _), states in acknowledged.items()
        if not calls[number][1].is_batch_delete
    }


def _candidates(
    operation: Operation, accesses: Sequence[KeyAccess], writes: WriteTimelines
) -> list[KeyState]:
    """Returns the states that the delete or touch among the `accesses` of a key may have made."""
    timeline = writes.timeline(accesses[0].key)
    found = []
    for position in timeline.between(operation.invoked_ns, operation.returned_ns or inf)[1:]:
        before, state = timeline.states[position - 1 : position + 1]
        if state.change is None or state.change.transaction is not None:
            continue
        replayed = replay(accesses, before.record)
        if replayed.results_match and replayed.values == [state.value]:
            found.append(state)
    return found


def _find_unmatched[L: Hashable, R: Hashable](choices: Mapping[L, Sequence[R]]) -> L | None:
    """Finds a bipartite matching of items to their choices. Returns an unmatched item, or None."""
    matched_to: dict[R, L] = {}

    def take(item: L, tried: set[R]) -> bool:
        for choice in sorted(choices[item], key=matched_to.__contains__):
            if choice not in tried:
                tried.add(choice)
                if choice not in matched_to or take(matched_to[choice], tried):
                    matched_to[choice] = item
                    return True
        return False

    return next((item for item in choices if not take(item, set())), None)
