/* Can a write with an exact fence take effect after the next holder has the lock? Invariants F3 to F5.

   A holder writes to another partition than that of its lock. It makes WRITES single writes, which
   get up to PERMITS permits, or commits a transaction whose primary is that partition. It loses the
   lock at any time, and may pause, give up or die anywhere. Nodes abort a permit at any time, and
   delete the abort. Any command may arrive late, or never, and is applied at most once
   (sessions.pml). commit.pml shows that a transaction takes effect at its commit entry. */
#include "common.h"

mtype = {
  lost_lock_gets_a_permit, write_joins_a_requested_permit, transaction_needs_no_permit,
  permit_holds_off_nobody, aborted_permit_allows_a_write, forgotten_abort_allows_a_write,
  permit_given_up_in_doubt
};
mtype = { SENT, DONE, REFUSED, ABORTED };

/* The lock's partition */
bool is_lost, is_acquired;      /* by the former holder, and by the next */
byte intents;                   /* the set of the permits that are prepared */
byte resolves;                  /* the set of the permits whose resolves are in flight */

/* The partition of the data. Only the entries that store an abort are numbered. */
byte aborted;                   /* the set of the permits whose abort is stored */
byte was_aborted, last_index, abort_index[PERMITS], deleted_abort_index;

/* The former holder */
byte requested;                 /* the number of permits; the client works with the last */
mtype prepare[PERMITS];
byte start_index[PERMITS];
byte waiting, sharing;          /* sets of writes: without a permit, and with the last one */
mtype write[WRITES];
byte permit[WRITES];
byte called;
bool is_in_doubt, is_transaction;

/* The judge */
byte late;                      /* the writes that were called after the loss */

hidden byte i;
#define LAST (requested - 1)

active proctype lock() {
  do
  :: d_step { !is_lost -> printf("the lock is released or expires\n"); is_lost = true }
  :: d_step {  /* Fences.refusal, for the write that confirms the next holder; Intents._put */
      is_lost && !is_acquired && (!intents || planted(permit_holds_off_nobody)) ->
      printf("the next holder acquires the lock\n"); is_acquired = true;
      when(was_aborted, outcome(successor_follows_an_abort));
      when(write[0] == DONE && !was_aborted, outcome(successor_follows_a_write))
    }
  od
}

active [PERMITS] proctype steps() {
  byte p = _pid - 1;
  do
  :: d_step {  /* Fences.refusal_to_permit */
      prepare[p] == SENT ->
      if
      :: is_transaction && planted(transaction_needs_no_permit) -> prepare[p] = DONE
      :: !is_lost || planted(lost_lock_gets_a_permit) ->
        printf("permit %d is granted\n", p); prepare[p] = DONE; add(intents, p)
      :: else -> prepare[p] = REFUSED; outcome(lost_lock_is_refused)
      fi
    }
  :: d_step {  /* IntentResolver._abort_if_overdue */
      has(intents, p) && !has(was_aborted, p) -> printf("permit %d is aborted\n", p);
      last_index++; abort_index[p] = last_index; add(aborted, p); add(was_aborted, p)
    }
  :: d_step { has(aborted, p) -> add(resolves, p) }  /* IntentResolver._check_and_resolve */
  :: d_step { has(resolves & intents, p) -> printf("permit %d ends\n", p); remove(intents, p) }
  :: d_step {  /* TxnStatuses.forget */
      has(aborted, p) -> printf("the abort of permit %d is deleted\n", p);
      remove(aborted, p); deleted_abort_index = max(deleted_abort_index, abort_index[p])
    }
  od
}

/* TxnStatuses.may_be_aborted, or TwoPhaseApplier._refusal_to_continue for a commit */
#define has_lapsed(p) (has(aborted, p) -> !planted(aborted_permit_allows_a_write) : \
                       start_index[p] < deleted_abort_index && !planted(forgotten_abort_allows_a_write))

active [WRITES] proctype writes() {
  byte w = _pid - 1 - PERMITS;
  do
  :: d_step {  /* the call */
      !has(called, w) && !(is_transaction && w) -> printf("write %d is called\n", w);
      add(called, w); when(is_lost, add(late, w));
      if
      :: sharing && !is_transaction && planted(write_joins_a_requested_permit) -> add(sharing, w)
      :: else -> add(waiting, w)
      fi
    }
  :: d_step {
      has(sharing, w) && !write[w] && prepare[LAST] == DONE -> write[w] = SENT; permit[w] = LAST
    }
  :: d_step {
      write[w] == SENT && !has_lapsed(permit[w]) -> printf("write %d is applied\n", w);
      assert(!is_acquired);    /* F4, F5 */
      assert(!has(late, w));   /* F3 */
      write[w] = DONE;
      when(is_lost, outcome(write_in_flight_outlives_the_lock));
      when(permit[w], outcome(write_gets_another_permit))
    }
  :: d_step { write[w] == SENT && has_lapsed(permit[w]) -> write[w] = REFUSED }
  :: d_step {  /* the response */
      has(sharing, w) && (write[w] == DONE || write[w] == REFUSED) -> remove(sharing, w);
      when(write[w] == REFUSED, write[w] = 0; add(waiting, w))
    }
  :: d_step {  /* the timeout */
      has(sharing, w) && write[w] == SENT -> printf("write %d is in doubt\n", w);
      remove(sharing, w); is_in_doubt = !planted(permit_given_up_in_doubt)
    }
  od
}

active proctype client() {
  if :: is_transaction = true :: skip fi;
  do
  :: atomic {
      waiting && requested < PERMITS -> select(i : 0 .. last_index); start_index[requested] = i;
      prepare[requested] = SENT; requested++; sharing = waiting; waiting = 0; is_in_doubt = false
    };
    if  /* The client gives up the permit once all writes have ended, or if it has sent none. */
    :: d_step { !sharing -> when(!is_in_doubt, add(resolves, LAST)) }
    :: d_step { prepare[LAST] != DONE -> sharing = 0; add(resolves, LAST) }
    fi
  od
}
