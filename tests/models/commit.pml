/* Does a transaction take effect everywhere or nowhere, with current reads? Invariants T1 to T4.

   One transaction reads and writes in PARTICIPANTS partitions beside its primary. Its client may
   pause or die anywhere. Nodes abort it at any time, and the primary stores up to ABORTS aborts, of
   this or other transactions. Any command may arrive late, or never. The commit is applied at most
   once (sessions.pml), a prepare makes up to PREPARES intents, and all else repeats without limit.

   Statuses are read linearizably, and a deposed leader commits nothing, so each step here acts on
   the latest state. An abort that a lease postpones is an abort that comes later. A commit that
   TxnState._commit_parts repeats is a new transaction, which is safe if a refused one never commits. */
#include "common.h"

mtype = {
  commit_accepted_after_an_abort, success_rolled_back, unknown_commit_discards_intents,
  resolve_applies_a_later_prepare, status_deleted_before_all_resolves,
  client_forgets_before_resolving, deleted_abort_allows_a_commit, write_ignores_a_shared_lock,
  range_is_not_locked
};
mtype = { LEASED, COMMITTED, ABORTED, SENT, DONE, REFUSED };

/* The primary. Only the entries that store a decision are numbered. */
mtype status;                   /* 0: none */
byte last_index, status_index, deleted_abort_index, aborts;
byte unneeded;                  /* the participants that were found to have no committed intent */

/* The participants. An intent is known by its index, and 0 is none. */
byte intent[PARTICIPANTS], prepares[PARTICIPANTS];
byte resolves[PARTICIPANTS];    /* the set of the indexes that resolves in flight name */
byte changed;                   /* the participants whose read key or range has changed */
byte rivals;                    /* those in which another transaction has an intent to change it */

/* The client */
bool has_begun, is_preparing, is_resolving, has_sent_forget;
byte start_index;               /* Commit.start_index */
byte prepared[PARTICIPANTS];    /* Commit.intents */
byte responded, resolved;       /* sets of participants */
mtype commit;

/* The judge */
bool has_committed, is_reported_as_failed;
byte written;

hidden byte i;
#define ALL (only(PARTICIPANTS) - 1)

/* TwoPhaseApplier._refusal_to_continue */
#define may_continue (!status && start_index >= deleted_abort_index || status == LEASED || \
                      status == ABORTED && planted(commit_accepted_after_an_abort))

inline decide(decision) { last_index++; status = decision; status_index = last_index }

active proctype primary() {
  do
  :: d_step {  /* TwoPhaseApplier._commit */
      commit == SENT && may_continue -> printf("the transaction commits\n");
      when(start_index < deleted_abort_index, outcome(lease_saves_a_slow_commit));
      decide(COMMITTED); commit = DONE; has_committed = true;
      assert(!is_reported_as_failed);
      for (i : 0 .. PARTICIPANTS - 1) { assert(intent[i] == prepared[i]) };  /* T1, T2 */
      assert(!changed && !rivals)                                            /* T4 */
    }
  :: d_step {  /* The primary's own reads and conditions can also make the commit fail. */
      commit == SENT -> printf("the commit is refused\n"); commit = REFUSED;
      when(!status && !may_continue, outcome(commit_refused_after_a_deleted_abort))
    }
  :: d_step { has_begun && may_continue -> printf("renewal\n"); status = LEASED }  /* TwoPhaseApplier._renew */
  :: d_step {  /* TwoPhaseApplier._abort */
      has_begun && aborts < ABORTS && status != ABORTED &&
      (status != COMMITTED || planted(success_rolled_back)) ->
      printf("abort\n"); aborts++; decide(ABORTED);
      when(has_committed, outcome(abort_after_a_deleted_commit))
    }
  :: d_step {  /* TxnStatuses.forget */
      status == ABORTED || status == COMMITTED && (has_sent_forget || unneeded == ALL) ->
      printf("the status %e is deleted\n", status);
      when(status == ABORTED && !planted(deleted_abort_allows_a_commit),
           deleted_abort_index = max(deleted_abort_index, status_index));
      status = 0; status_index = 0; unneeded = 0
    }
  :: d_step {
      aborts < ABORTS -> printf("the abort of another transaction is stored and deleted\n");
      aborts++; last_index++; deleted_abort_index = last_index
    }
  od
}

/* TwoPhaseApplier._resolve */
inline resolve(number) {
  if
  :: intent[p] && (intent[p] == number || number && planted(resolve_applies_a_later_prepare)) ->
    printf("participant %d applies intent %d\n", p, intent[p]);
    assert(has_committed && !has(written, p)); add(written, p);  /* T2 */
    when(written == ALL && !is_resolving, outcome(nodes_finish_a_commit))
  :: else ->
    printf("participant %d discards intent %d\n", p, intent[p]);
    assert(!has_committed || has(written, p));                   /* T2, T3 */
    when(intent[p] && has_committed, outcome(late_prepare_is_discarded));
    when(intent[p] && status == ABORTED && !has_committed, outcome(aborted_intent_is_discarded))
  fi;
  intent[p] = 0
}

/* Participant 0 has locked a key (PartitionChanges._is_locked), the others a range
   (Intents.__contains__). */
#define is_locked (intent[p] && !(p -> planted(range_is_not_locked) : planted(write_ignores_a_shared_lock)))

active [PARTICIPANTS] proctype participant() {
  byte p = _pid - 1;
  do
  :: d_step {  /* TwoPhaseApplier._prepare */
      has_begun && !intent[p] && prepares[p] < PREPARES && !has(changed | rivals, p) ->
      prepares[p]++; intent[p] = prepares[p]; printf("participant %d stores intent %d\n", p, intent[p])
    }
  :: d_step {  /* TwoPhaseCommit._prepare gets the response of any copy */
      is_preparing && intent[p] && !has(responded, p) -> prepared[p] = intent[p]; add(responded, p)
    }
  /* IntentResolver._check_and_resolve, perhaps for an intent that is gone by now */
  :: d_step { prepares[p] && status == COMMITTED -> add(resolves[p], prepared[p]) }
  :: d_step { prepares[p] && status == ABORTED -> add(resolves[p], 0) }
  :: d_step { has(resolves[p], 0) -> resolve(0) }
  :: d_step { has(resolves[p], prepared[p]) -> resolve(prepared[p]) }
  :: d_step { is_resolving -> resolve(prepared[p]); add(resolved, p) }  /* TwoPhaseCommit._send_resolves */
  :: d_step {  /* IntentResolver._is_unneeded */
      status == COMMITTED &&
      (!intent[p] || intent[p] > prepared[p] || planted(status_deleted_before_all_resolves)) ->
      add(unneeded, p)
    }
  /* Another transaction prepares (Intents.find_conflict) and aborts, or the data changes. */
  :: d_step { !has_committed && !intent[p] && !has(changed, p) -> rivals = rivals ^ only(p) }
  :: d_step {
      !has_committed && !is_locked -> printf("the read data changes in participant %d\n", p);
      add(changed, p); remove(rivals, p)
    }
  od
}

inline discard_intents() { for (i : 0 .. PARTICIPANTS - 1) { add(resolves[i], 0) }; printf("the client discards\n") }

active proctype client() {
  atomic { select(start_index : 0 .. last_index); has_begun = true; is_preparing = true };  /* TwoPhaseCommit._commit */
  if
  :: d_step { is_preparing = false; is_reported_as_failed = true; discard_intents() }  /* a prepare failed */
  :: d_step { responded == ALL -> is_preparing = false; commit = SENT };
    if  /* TwoPhaseCommit._decide. After OutcomeUnknown the client does nothing, as if it had died. */
    :: d_step { planted(unknown_commit_discards_intents) -> discard_intents() }
    :: d_step { commit == REFUSED -> is_reported_as_failed = true; discard_intents() }
    :: d_step { commit == DONE -> is_resolving = true };
      d_step {  /* TwoPhaseCommit._resolve_intents */
        resolved == ALL || planted(client_forgets_before_resolving) ->
        has_sent_forget = true; outcome(client_finishes_a_commit)
      }
    fi
  fi
}
