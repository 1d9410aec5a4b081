"""What the command `recover` prints: its plan, its question, and its result."""

from __future__ import annotations

import sys
from argparse import Namespace
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final

from kvstore.cli.options import Options, Output
from kvstore.cli.parser import shell_word
from kvstore.cli.suggestions import connection_options
from kvstore.codec.text import counted, to_cell, to_json
from kvstore.console.printing import (
    OutputLost,
    discard_output,
    print_message,
    reporting_applied_write,
    write_json,
    write_line,
)
from kvstore.parsing.values import format_ranges

if TYPE_CHECKING:
    from kvstore.client.admin.recovery.lost_keys import LostWrites
    from kvstore.client.admin.recovery.survivors import Survey, SurvivingCopy
    from kvstore.cluster.branches import Branch
    from kvstore.cluster.recovery import RecoveryPlan

_TRANSACTIONS_SHOWN: Final = 20
_PARTITIONS_SHOWN: Final = 32


class RecoveryPrinter:
    """Prints the plan and result of `kvstore recover`: as lines, or as one final JSON record."""

    def __init__(self, options: Options, args: Namespace) -> None:
        self._is_json = options.output is Output.JSON
        self._args = args
        self._printed: set[str] = set()

    def show_nothing_to_do(self) -> None:
        """Reports that an earlier run has completed the recovery."""
        if self._is_json:
            write_json({"recovered": True, "changed": False})
        else:
            write_line("the cluster is recovered already: it has none of the lost nodes")

    def show_choices(self, lost: Mapping[Branch, LostWrites]) -> None:
        """Prints what keeping each branch of a rollback loses, with the command that does it."""
        choices = [(keep.value, self._command_for(keep.value), each) for keep, each in lost.items()]
        if self._is_json:
            records = [_choice_record(*each) for each in choices]
            write_json({"recovered": False, "changed": False, "choices": records})
            return
        for keep, command, each in choices:
            self._print_line(f"--keep {keep} loses {_describe_loss(keep, each)}")
            self._print_line(f"    {command}")
        self._print_line("with either choice, the nodes first save the copies that lose as backups")

    def _command_for(self, keep: str) -> str:
        """Returns the command that was typed, with the option --keep."""
        args = self._args
        words = ["kvstore recover", *["--rolled-back"] * args.rolled_back]
        words += [f"--lost {shell_word(','.join(args.lost))}"] if args.lost else []
        words.append(f"--keep {keep}")
        words += [f"--backup {shell_word(str(args.backup))}"] if args.backup else []
        for name in ("dry-run", "keep-tokens", "yes"):
            words += [f"--{name}"] * getattr(args, name.replace("-", "_"))
        return " ".join(words) + connection_options(args)

    def show_plan(self, survey: Survey, plan: RecoveryPlan) -> None:
        """Prints what a recovery would keep and lose, omitting what was already printed."""
        if self._is_json and self._args.dry_run:
            write_json(self._record(survey, plan, is_done=False))
            return
        for line in self._plan_lines(survey, plan):
            if line not in self._printed:
                self._printed.add(line)
                self._print_line(line)

    def show_copies(self, survey: Survey, plan: RecoveryPlan) -> None:
        """Prints the age of each copy of the partitions that may lose writes."""
        if self._is_json and self._args.dry_run:
            return
        for partition in plan.at_risk[:_PARTITIONS_SHOWN]:
            copies = "; ".join(map(_describe_copy, survey.copies_of(partition)))
            self._print_line(f"partition {partition}: {copies}")
        if (more := len(plan.at_risk) - _PARTITIONS_SHOWN) > 0:
            self._print_line(f"--dry-run --output json shows the copies of {more} more partitions")

    def show_transactions(self, plan: RecoveryPlan) -> None:
        """Prints the transactions that have lost, or may have lost, their writes in a partition."""
        for each in plan.broken[:_TRANSACTIONS_SHOWN]:
            state = "is partial" if each.is_certain else "may be partial"
            key = f", at key {to_cell(each.key)}" if each.key else ""
            lacks = f"it lacks its part in partition {each.partition}{key}"
            self._print_line(f"transaction {each.name.hex()} {state}: {lacks}")
        if (more := len(plan.broken) - _TRANSACTIONS_SHOWN) > 0:
            self._print_line(f"{more} more parts of transactions are missing")

    def show_result(self, frozen: Survey, plan: RecoveryPlan) -> None:
        """Reports that the cluster is available again, and what the operator still has to do."""
        nodes, wanted = plan.map.nodes, plan.map.settings.replication_factor
        cluster = connection_options(self._args)
        with reporting_applied_write():
            if self._is_json:
                write_json(self._record(frozen, plan, is_done=True))
                return
            write_line(f"recovered: the cluster serves on {', '.join(n.node_id for n in nodes)}")
            if len(nodes) < wanted:
                write_line(
                    f"next: {wanted} replicas need {wanted} nodes. Empty nodes with --auto-join, as"
                    " in Kubernetes, now join by themselves. Otherwise start"
                    f" {wanted - len(nodes)} more with empty data directories, the survivors'"
                    f" settings for TLS and logins, and --join {nodes[0].address}"
                )
            if self._revokes_tokens(frozen, plan):
                write_line(
                    "next: give your programs, the continuous backup and the mirror new tokens"
                    f" with kvstore user token USER{cluster}, and start them after the repair"
                )
            if plan.losses:
                write_line(
                    "next: to get back writes of the other branch, restore a saved file into a"
                    " spare cluster, and repeat those that you want. To return to that branch"
                    f" instead: kvstore restore FILE --replace --all{cluster}"
                )
            if plan.empty:
                write_line(
                    "next: before your programs start, refill the empty partitions from a backup"
                    " that is older than the loss. If transactions must be whole, give --all in"
                    " place of --partitions, which erases all writes since the backup: kvstore"
                    f" restore FILE --replace --partitions {format_ranges(plan.empty)}{cluster}"
                )

    def _print_line(self, text: str) -> None:
        """Prints a line of the plan. A recovery must not stop with frozen nodes because its output
        is lost, so the line then goes to standard error."""
        if self._is_json:
            print_message(text)
            return
        try:
            write_line(text)
            sys.stdout.flush()
        except OutputLost:
            if self._args.dry_run:
                raise
            discard_output()
            print_message(text)

    def _plan_lines(self, survey: Survey, plan: RecoveryPlan) -> Iterator[str]:
        count = len(plan.map.partitions)
        yield f"nodes that stay: {', '.join(node.node_id for node in plan.map.nodes)}"
        if self._args.lost:
            yield f"nodes that are removed for good: {', '.join(self._args.lost)}"
        for partitions, effect in (
            (_intact_partitions(plan), "keep every acknowledged write"),
            (plan.at_risk, "may lose their latest writes, even acknowledged ones"),
            (plan.empty, "have no copy left, and LOSE ALL THEIR KEYS"),
        ):
            if partitions:
                yield (
                    f"{len(partitions)} of {count} partitions {effect}: {format_ranges(partitions)}"
                )
        yield from _branch_lines(survey, plan)
        yield "writes that failed or timed out may appear"
        if plan.at_risk or plan.empty:
            yield "recent transactions over several partitions may be applied in part"
        if plan.is_meta_at_risk and survey.has_users:
            yield "the latest changes of users and roles may be lost: check them afterwards"
        if self._revokes_tokens(survey, plan):
            yield "all login tokens but yours are revoked, unless you give --keep-tokens"
        yield "watches cannot resume, and old session tokens are refused"

    def _revokes_tokens(self, survey: Survey, plan: RecoveryPlan) -> bool:
        return plan.is_meta_at_risk and survey.has_users and not self._args.keep_tokens

    def _record(self, survey: Survey, plan: RecoveryPlan, *, is_done: bool) -> dict[str, object]:
        return {
            "recovered": is_done,
            "changed": is_done,
            "nodes": [node.node_id for node in plan.map.nodes],
            "lost": self._args.lost or [],
            "complete": _intact_partitions(plan),
            "at_risk": plan.at_risk,
            "empty": plan.empty,
            "copies": [
                {
                    "partition": copy.partition,
                    "node": copy.node_id,
                    "term": copy.last_term,
                    "index": copy.last_index,
                    "age_s": None if copy.age_s is None else round(copy.age_s, 1),
                }
                for info in survey.map.partitions
                for copy in survey.copies_of(info.partition)
            ],
            "tokens_revoked": self._revokes_tokens(survey, plan),
            "partial_transactions": [
                {
                    "name": each.name.hex(),
                    "partition": each.partition,
                    "key": to_json(each.key) if each.key else None,
                    "certain": each.is_certain,
                }
                for each in plan.broken
            ],
            "set_aside": [
                {
                    "node": survey.report_of(each.replica).node_id,
                    "file": each.path,
                    "partitions": each.partitions,
                }
                for each in plan.set_aside
            ],
            "older": plan.older_partitions,
        }


def _branch_lines(survey: Survey, plan: RecoveryPlan) -> Iterator[str]:
    """Yields what the plan does with the two branches of a rollback."""
    if plan.kept_branch is not None and (plan.losses or plan.kept_branch.value == "older"):
        why = "as --keep says" if plan.losses else "because clients have written only that one"
        yield f"the {plan.kept_branch.value} branch is kept, {why}"
    for each in plan.set_aside:
        what = f"partitions {format_ranges(each.partitions)}" if each.partitions else "its users"
        yield (
            f"{survey.report_of(each.replica).node_id} may have writes that the kept copies"
            f" lack, and saves them as {each.path} in its data directory: {what}"
        )
    if plan.older_partitions:
        yield (
            "transactions may be split, because these partitions keep an older branch than the"
            f" others: {format_ranges(plan.older_partitions)}"
        )


def _describe_loss(keep: str, lost: LostWrites) -> str:
    """Returns what follows "--keep newer loses"."""
    when = "since the rollback" if keep == "newer" else "before the rollback"
    parts = ["changes of users and roles"] * lost.has_users
    if lost.partitions:
        keys = counted(lost.keys, "keys", commas=True)
        keys = f"at least {keys} ({lost.problem})" if lost.problem else keys
        names = [*map(to_cell, sorted(lost.examples)), *["…"] * (lost.keys > len(lost.examples))]
        parts.append(
            f"writes in partitions {format_ranges(lost.partitions)}, to {keys}"
            + (f": {', '.join(names)}" if names else "")
        )
    return f"what was written {when} on {', '.join(lost.nodes)}: {', and '.join(parts)}"


def _choice_record(keep: str, command: str, lost: LostWrites) -> dict[str, object]:
    return {
        "keep": keep,
        "command": command,
        "nodes": lost.nodes,
        "partitions": lost.partitions,
        "users": lost.has_users,
        "keys": lost.keys,
        "examples": [to_json(each) for each in lost.examples],
        "incomplete": lost.problem or None,
    }


def _describe_copy(copy: SurvivingCopy) -> str:
    age = "not since the node started" if copy.age_s is None else f"{copy.age_s:.0f} s ago"
    return (
        f"{copy.node_id} has entry {copy.last_index} of term {copy.last_term}, last contact with a"
        f" leader: {age}"
    )


def _intact_partitions(plan: RecoveryPlan) -> list[int]:
    return sorted(set(range(len(plan.map.partitions))).difference(plan.at_risk, plan.empty))
