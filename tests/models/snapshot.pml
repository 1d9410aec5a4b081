/* Do the views of a snapshot show one moment during the call? Invariants S1 to S3.

   Two nodes lead one partition each. Beside one attempt at a snapshot run TXNS transactions over
   both partitions, and WRITES plain writes, which also stand for expiries. There are up to FAULTS
   faults: a leader is deposed, and may be elected again; or a pause times out, and a late copy of
   its request may begin another pause. An attempt that fails simply stops.

   Changes are numbered, transactions first. Change c is decided by an entry in partition c % 2, and
   a transaction's resolve is entry c of the other partition. A log is a set of entries, which
   commit in any order. An aborted transaction is one that never commits. */
#include "common.h"

mtype = {
  snapshot_pause_lets_writes_pass, snapshot_pause_does_not_drain, snapshot_opens_before_all_have_paused,
  snapshot_opens_early_beside_transactions, snapshot_does_not_wait_for_resolves,
  snapshot_resumes_before_all_have_opened, snapshot_resumes_without_confirming,
  snapshot_ignores_the_term, snapshot_ignores_the_pause_id
};

#define CHANGES (TXNS + WRITES)
#define TRANSACTIONS (only(TXNS) - 1)
#define prepare_of(t) (CHANGES + (t))
#define intents(p) ((applied[p] >> CHANGES) & ~applied[p])

byte proposed[2], committed[2], applied[2];  /* `proposed` includes `committed` */
bool is_deposed[2], has_new_term[2];
bool is_paused[2], is_other_pause[2];
byte faults;

byte paused, opened, resumed;   /* the nodes that have completed each step */
byte view[2];

/* The judge */
byte truth;                     /* the set of changes that have taken effect */
byte before[CHANGES];           /* the truth when each change took effect */
byte at_start;
bool has_started;

hidden byte i;

/* Takes an entry from a client through the log of partition p. */
inline advance(p, entry, is_sent) {
  if
  :: d_step {  /* Proposer.propose. A pause does not bind another leader. */
      is_sent && !has(proposed[p], entry) &&
      (!is_paused[p] || is_deposed[p] || planted(snapshot_pause_lets_writes_pass)) ->
      add(proposed[p], entry)
    }
  :: d_step {
      has(proposed[p] & ~committed[p], entry) -> add(committed[p], entry);
      printf("partition %d commits entry %d\n", p, entry);
      when(p == _pid % 2, before[_pid] = truth; add(truth, _pid))
    }
  fi
}

#define primary (_pid % 2)
#define participant (1 - _pid % 2)

active [CHANGES] proctype change() {
  do
  :: advance(participant, prepare_of(_pid), (_pid < TXNS))
  :: advance(primary, _pid, (_pid >= TXNS || has(committed[participant], prepare_of(_pid))))
  :: advance(participant, _pid, (_pid < TXNS && has(truth, _pid)))
  /* IntentResolver._check_and_resolve: a read has a commit resolved even during a pause. */
  :: d_step { _pid < TXNS && has(truth, _pid) -> add(proposed[participant], _pid) }
  od
}

active [2] proctype node() {
  bit p = _pid % 2;
  do
  :: applied[p] = committed[p]
  :: d_step { faults < FAULTS && !is_deposed[p] -> printf("leader %d is deposed\n", p); faults++; is_deposed[p] = true }
  :: d_step { is_deposed[p] -> printf("node %d leads again\n", p); is_deposed[p] = false; has_new_term[p] = true }
  :: d_step {  /* ClusterSnapshots.tick */
      faults < FAULTS && is_paused[p] -> printf("pause %d times out\n", p);
      faults++; is_paused[p] = false; is_other_pause[p] = true
    }
  :: d_step { is_other_pause[p] && !is_paused[p] -> printf("node %d pauses again\n", p); is_paused[p] = true }
  od
}

/* ClusterSnapshots.require_paused. A deposed leader may not have noticed. */
#define is_still_paused (is_paused[p] && (!is_other_pause[p] || planted(snapshot_ignores_the_pause_id)))
/* ClusterSnapshots.await_applied. Another leader's entries may have replaced the awaited ones. */
#define has_applied (!(awaited & ~applied[p]) || is_deposed[p] || has_new_term[p])

/* The entries whose effect a leader may have reported */
#define acknowledged (is_deposed[p] || has_new_term[p] -> committed[p] : applied[p])

inline open_view() {  /* ClusterSnapshots.open_views */
  view[p] = applied[p] & (only(CHANGES) - 1); add(opened, p);
  printf("node %d opens a view of the set %d\n", p, view[p])
}

inline judge() {
  assert((view[0] & TRANSACTIONS) == (view[1] & TRANSACTIONS));
  assert(!(at_start & ~(view[0] | view[1])));
  for (i : 0 .. CHANGES - 1) { assert(!has(view[i % 2], i) || !(before[i] & ~(view[0] | view[1]))) };
  when(view[0] & TRANSACTIONS & ~at_start, outcome(snapshot_has_a_concurrent_transaction));
  when(truth & TRANSACTIONS & ~view[0], outcome(snapshot_lacks_a_later_transaction));
  when(faults, outcome(snapshot_beside_a_fault))
}

/* The steps of pause_and_open on one node. The check before them has no effect. */
active [2] proctype steps() {
  bit p = _pid % 2;
  byte awaited;
  d_step {  /* SnapshotCalls._pause */
    printf("node %d pauses\n", p);
    when(!has_started, has_started = true; at_start = truth);
    is_paused[p] = true; has_new_term[p] = false;
    awaited = (planted(snapshot_pause_does_not_drain) -> 0 : proposed[p])
  };
  d_step {
    has_applied && (intents(p) || is_still_paused) -> awaited = 0; add(paused, p);
    if
    :: !intents(p) || planted(snapshot_opens_early_beside_transactions) -> open_view(); outcome(view_opens_early)
    :: else
    fi
  };
  if
  :: has(opened, p)
  :: d_step {  /* SnapshotCalls._open */
      !has(opened, p) && (paused == 3 || planted(snapshot_opens_before_all_have_paused)) && is_still_paused ->
      awaited = intents(p)
    };
    atomic {  /* IntentResolver.resolve_committed. By T3, a resolved commit may be forgotten. */
      if :: awaited = awaited & truth :: awaited = awaited & truth & ~acknowledged fi;
      proposed[p] = proposed[p] | awaited;
      when(awaited, outcome(open_resolves_an_intent))
    };
    d_step {
      (has_applied || planted(snapshot_does_not_wait_for_resolves)) && is_still_paused ->
      awaited = 0; open_view()
    }
  fi;
  d_step {  /* SnapshotCalls._resume */
    (opened == 3 || paused == 3 && planted(snapshot_resumes_before_all_have_opened)) && is_still_paused ->
    printf("node %d resumes\n", p); is_paused[p] = false
  };
  d_step {
    (!is_deposed[p] || planted(snapshot_resumes_without_confirming)) &&
    (!has_new_term[p] || planted(snapshot_ignores_the_term)) ->
    add(resumed, p); if :: resumed == 3 -> judge() :: else fi
  }
}
