"""Decides the verdict of a chaos run, for the terminal, the page, the JSON and the exit code.

The judge says only whether the recorded responses contradict each other, and a dead cluster gives
no wrong response. So the first row that applies decides:

| verdict | condition |
| --- | --- |
| violation | the judge, or a check during the run, found a broken guarantee |
| trouble | the run failed: for example, the cluster did not recover |
| undecided | the final reads are missing, no write succeeded, or a check could not finish |
| fine | none of these |
"""

from dataclasses import replace
from itertools import takewhile
from typing import Final

from kvstore.codec.text import counted
from kvstore.proof.judge.durability import GUARANTEE_OF_WRITE, WriteCounts
from kvstore.proof.judge.history import History
from kvstore.proof.judge.judgement import Guarantee, GuaranteeResult, Judgement, Undecided, Verdict
from kvstore.proof.report.run import MissedCheckEvent, RunEvents, RunInfo

_CHECKED_BY_WORKLOAD: Final = {"lifetime": Guarantee.EXPIRY, "coordination": Guarantee.COORDINATION}


def has_final_reads(run: RunInfo, history: History) -> bool:
    """Returns whether `history` has the reads with which the run checked all keys at its end."""
    if history.truncation_reason is not None:
        return False
    if run.read_back is not None:
        return run.read_back
    # Releases before 0.9.0 did not record this. Their final reads have client numbers above those
    # of the load, and end the history. If they fail, the last read has failed.
    last_read = next((each for each in reversed(history.operations) if each.is_read), None)
    if last_read is None or not last_read.is_ok:
        return False
    if not run.interrupted and run.trouble is None:
        return True
    final = list(takewhile(lambda each: each.client > run.clients, reversed(history.operations)))
    return bool(final) and all(each.is_ok for each in final)


def judgement_of_run(
    of_history: Judgement, run: RunInfo, events: RunEvents, writes: WriteCounts
) -> Judgement:
    """Returns the judgement of a whole run, in which a guarantee passes only with evidence."""
    gaps = []
    if not run.read_back:
        gaps.append(Undecided(None, "not all keys were read back at the end"))
    elif not writes.acknowledged:
        gaps.append(Undecided(None, "no write was acknowledged"))
    live, live_gaps, notes = _checks_during_run(run, events)
    guarantees = []
    without_writes = set(GUARANTEE_OF_WRITE.values()) - set(writes.acknowledged)
    for each in (*of_history.guarantees, *live):
        if each.verdict is not Verdict.FINE:
            guarantees.append(each)
        elif gaps or run.trouble is not None:
            guarantees.append(replace(each, undecided=each.objects))
        elif each.guarantee in without_writes:
            notes.append(f"{each.guarantee.value}: not checked, because no write was acknowledged")
        else:
            guarantees.append(each)
    return replace(
        of_history,
        guarantees=tuple(guarantees),
        findings=(*events.violations, *of_history.findings),
        violations=len(events.violations) + of_history.violations,
        undecided=(*gaps, *live_gaps, *of_history.undecided),
        undecided_objects=len(gaps) + len(live_gaps) + of_history.undecided_objects,
        notes=(*of_history.notes, *notes),
        trouble=run.trouble,
    )


def _checks_during_run(
    run: RunInfo, events: RunEvents
) -> tuple[list[GuaranteeResult], list[Undecided], list[str]]:
    """Returns the results of the checks that workloads make themselves, their gaps, and notes."""
    results, gaps, notes = [], [], []
    for workload, guarantee in _CHECKED_BY_WORKLOAD.items():
        promise = guarantee.value
        checks = [each for each in events.checks if each.promise == promise]
        missed = [each for each in events.missed_checks if each.promise == promise]
        result = GuaranteeResult(
            guarantee,
            objects=sum(each.objects for each in checks),
            operations=sum(each.operations for each in checks),
            violations=sum(each.guarantee == promise for each in events.violations),
            undecided=sum(not _may_have_had_fault(each, run, events) for each in missed),
        )
        slow = f"{promise}: the cluster responded too slowly for {len(missed)} of the checks"
        if result.undecided:
            gaps.append(Undecided(None, f"{slow}, even without a fault: lower --rate or --clients"))
        elif missed:
            notes.append(slow)
        if result.objects or result.verdict is not Verdict.FINE:
            results.append(result)
        elif workload in run.workloads:
            notes.append(f"{promise}: the run recorded no check of this")
    return results, gaps, notes


def _may_have_had_fault(missed: MissedCheckEvent, run: RunInfo, events: RunEvents) -> bool:
    # The owner of a running cluster may inject faults that the run cannot see.
    return run.target == "running" or any(
        fault.begin_ns <= missed.ended_ns and missed.began_ns <= (fault.end_ns or run.ended_ns)
        for fault in events.faults
    )


def describe_durability(judgement: Judgement, run: RunInfo, writes: WriteCounts) -> str:
    """Returns a clause that says whether the run's acknowledged writes survived."""
    if not run.read_back:
        return "not checked, because the final reads are incomplete"
    if judgement.verdict is not Verdict.FINE:
        return "not confirmed, because the run did not pass"
    if not writes.checked:
        return "not checked, because no write without a TTL was read back"
    checked = counted(writes.checked, "acknowledged writes", commas=True)
    unread = f"; {writes.unread:,} more not checked" if writes.unread else ""
    return f"{checked} checked for loss, none lost{unread}"
