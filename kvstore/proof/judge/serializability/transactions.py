"""Judges transactions: one order must explain all their reads and agree with real time.

As in Elle (Kingsbury and Alvaro, arXiv 2003.10554), reads of lists and of registers with unique
values reveal dependencies between transactions. A cycle proves that there is no valid order.

A transaction without a response counts as committed if and only if a committed transaction read its
writes.
"""

from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.errors import ConfigurationError
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.lists import elements_of
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.judge.registers.decide import interruptible, never_stop
from kvstore.proof.judge.serializability.anomalies import cycle_finding
from kvstore.proof.judge.serializability.graph import DependencyGraph
from kvstore.proof.judge.serializability.list_versions import order_list
from kvstore.proof.judge.serializability.register_versions import RegisterVersions, order_register
from kvstore.proof.judge.serializability.uses import GUARANTEE, KeyUse, KeyUses, uses_of


def judge_transactions(
    transactions: Sequence[Operation], should_stop: Callable[[], bool] = never_stop
) -> list[Finding]:
    """Checks that `transactions` are strictly serializable, and returns the anomalies.

    Each key is a list or a register. Raises ConfigurationError if a value was written to the same
    key twice, and OutOfTime if `should_stop` returns True.
    """
    index = _TransactionIndex(transactions, should_stop)
    ended_ns = [inf if each.returned_ns is None else each.returned_ns for each in transactions]
    graph = DependencyGraph([each.invoked_ns for each in transactions], ended_ns)
    findings = index.contradictions()
    versions: RegisterVersions = {}
    for of_key in interruptible(index.by_key(), should_stop):
        if of_key.key in index.lists:
            findings.extend(order_list(of_key, graph))
        else:
            findings.extend(order_register(of_key, graph, versions))
    for cycle in interruptible(graph.cycles(), should_stop):
        findings.append(cycle_finding(cycle, transactions, versions))
    return findings


class _TransactionIndex:
    """What transactions did with each key, and which of them took effect."""

    def __init__(self, transactions: Sequence[Operation], should_stop: Callable[[], bool]) -> None:
        self._transactions = transactions
        self.lists: Final = {
            step.key
            for each in transactions
            for step in each.steps or ()
            if step.op is OpKind.APPEND
        }
        self._uses: list[dict[bytes, KeyUse]] = []
        """What each transaction did with each key."""
        self._contradictory: list[tuple[int, bytes]] = []
        self._writers: dict[bytes, dict[bytes, KeyUse]] = {}
        """The writing transaction, by key and value."""
        for number, each in enumerate(interruptible(transactions, should_stop)):
            uses, contradictory = uses_of(number, each.steps or (), self.lists)
            self._uses.append(uses)
            self._contradictory.extend([(number, key) for key in contradictory])
            for key, use in uses.items():
                self._index_writes(key, use)
        self._committed = self._find_committed()

    def _index_writes(self, key: bytes, use: KeyUse) -> None:
        """Records `use` as the writer of its values. Raises ConfigurationError for a duplicate."""
        of_key = self._writers.setdefault(key, {})
        for value in use.written:
            if value in of_key:
                raise ConfigurationError(
                    f'transactions write "{to_cell(value)}" to "{to_cell(key)}" twice; each value'
                    " of a key has to be unique"
                )
            of_key[value] = use

    def _find_committed(self) -> set[int]:
        """Returns the transactions that took effect.

        These are the acknowledged ones, and those of unknown outcome whose writes were read by a
        transaction that took effect.
        """
        committed = {number for number, each in enumerate(self._transactions) if each.is_ok}
        in_doubt = {
            number
            for number, each in enumerate(self._transactions)
            if each.outcome is OpOutcome.UNKNOWN
        }
        longest: dict[bytes, bytes] = {}
        waiting = list(committed)
        while waiting:
            for key, use in self._uses[waiting.pop()].items():
                for value in self._values_found(key, use.found or b"", longest):
                    writer = self._writers[key].get(value)
                    if writer is not None and writer.transaction in in_doubt:
                        in_doubt.remove(writer.transaction)
                        committed.add(writer.transaction)
                        waiting.append(writer.transaction)
        return committed

    def _values_found(self, key: bytes, found: bytes, longest: dict[bytes, bytes]) -> list[bytes]:
        """Returns the written values that a read of `key` with the result `found` has observed.

        For a list, returns only the elements beyond the `longest` read so far, since nearly all
        reads are prefixes of that one.
        """
        if key not in self.lists:
            return [found]
        seen = longest.get(key, b"")
        if len(found) <= len(seen):
            return []
        longest[key] = found
        return elements_of(found.removeprefix(seen))

    def contradictions(self) -> list[Finding]:
        """Returns findings for transactions whose reads contradict their own earlier operations."""
        findings = []
        for number, key in self._contradictory:
            if number in self._committed:
                detail = f'what it read from "{to_cell(key)}" does not fit its own steps'
                shown = (self._transactions[number],)
                findings.append(Finding(GUARANTEE, f"internal inconsistency: {detail}", shown))
        return findings

    def by_key(self) -> list[KeyUses]:
        """Returns the uses of each key by the transactions that took effect."""
        by_key: dict[bytes, list[KeyUse]] = {}
        for number in sorted(self._committed):
            for key, use in self._uses[number].items():
                by_key.setdefault(key, []).append(use)
        return [
            KeyUses(key, uses, self._writers[key], self._transactions)
            for key, uses in by_key.items()
        ]
