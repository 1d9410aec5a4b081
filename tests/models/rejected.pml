/* Did a rejected write fail at a moment at which all reads of its transaction held? Invariant T7.

   A transaction has KEYS keys, each in its own partition, of which the last is the primary. It
   reads any of them, and writes any one under a condition, so the model covers each choice of the
   primary (let_conditions_decide). Others put or delete keys WRITES times.

   The intents of others are left out: a prepare or commit that meets one is a conflict (T4), and a
   reread sees it if it has committed (T5). After a conflict, the transaction here simply stops. */
#include "common.h"

mtype = { rejection_ignores_the_reads, rejection_trusts_absent_keys,
          any_condition_is_permanent };
mtype = { IF_ABSENT, IF_REVISION, FENCE };

byte revision[KEYS];          /* 0: absent */
byte last_revision[KEYS], writes;
bool is_token_outdated;

/* The transaction */
byte reads, seen[KEYS];       /* a set of keys, and their revisions */
byte target;                  /* the key of the write */
mtype condition;
bool has_absent_key, is_permanent;
byte locks, unchecked;        /* sets of keys */

bool has_held;                /* the judge: all reads were true while the condition was false */

hidden byte i, wrong;
#define PRIMARY (KEYS - 1)
#define is_unchanged(k) (!has(reads, k) || revision[k] == seen[k])
/* PartitionChanges._check_preconditions. IF_REVISION asks for revision 1. */
#define fails_at(r) (condition == FENCE && is_token_outdated || condition == IF_ABSENT && r || \
                     condition == IF_REVISION && r != 1)
#define fails fails_at(revision[target])

inline judge() {
  wrong = 0;
  for (i : 0 .. KEYS - 1) { wrong = wrong + !is_unchanged(i) };
  has_held = has_held || !wrong && fails
}

proctype partition(byte k) {
  do
  :: atomic {
      writes < WRITES && !has(locks, k) -> writes++;
      if
      :: last_revision[k]++; revision[k] = last_revision[k]; printf("key %d is put\n", k)
      :: revision[k] -> revision[k] = 0; printf("key %d is deleted\n", k)
      :: condition == FENCE && k == target -> is_token_outdated = true; printf("a newer token writes\n")
      fi;
      d_step { judge() }
    }
  :: d_step {  /* find_changed_key */
      has(unchecked, k) && is_unchanged(k) -> printf("key %d is reread\n", k); remove(unchecked, k)
    }
  od
}

/* read_record, which may return any earlier state of the key */
inline read(k, result) { result = 0; do :: result < last_revision[k] -> result++ :: break od }

/* TwoPhaseApplier._prepare, if the reads and `is_met` hold */
inline prepare(k, is_met) {
  d_step { k < PRIMARY && is_unchanged(k) && (k != target || is_met) -> add(locks, k) }
}

inline prepare_one(is_met) {
  if :: prepare(0, is_met) :: prepare(1, is_met) :: prepare(PRIMARY - 1, is_met) fi
}

/* TwoPhaseApplier._commit gets as far as the writes. By T1, no lock has been released. */
#define reaches_primary (locks == only(PRIMARY) - 1 && is_unchanged(PRIMARY))

/* A commit without writes, as at the end of TxnState.confirm_reads */
inline commit_reads(is_met) {
  do :: prepare_one(is_met) :: reaches_primary -> break od
}

init {
  byte k, record;
  atomic {
    assert(KEYS <= 4);
    select(target : 0 .. PRIMARY);
    if :: condition = IF_ABSENT :: condition = IF_REVISION :: condition = FENCE fi;
    printf("the transaction writes key %d with %e\n", target, condition);
    for (k : 0 .. KEYS - 1) {
      last_revision[k] = 1;
      if :: revision[k] = 1 :: skip fi;
      printf("key %d has revision %d\n", k, revision[k]);
      if
      :: add(reads, k); read(k, seen[k]); has_absent_key = has_absent_key || !seen[k];
        printf("key %d was read at revision %d\n", k, seen[k])
      :: skip
      fi;
      run partition(k)
    };
    d_step { judge() }
  };

  do  /* TwoPhaseCommit._commit */
  :: prepare_one(!fails)
  :: target == PRIMARY && reaches_primary && fails -> outcome(rejected_by_the_primary); goto report
  :: d_step {  /* PartitionChanges._attempt checks the reads of its own partition first. */
      target != PRIMARY && !has(locks, target) && is_unchanged(target) && fails ->
      printf("the prepare is rejected\n"); locks = 0;
      is_permanent = condition == FENCE || condition == IF_REVISION && revision[target] > 1 ||
                     planted(any_condition_is_permanent) && revision[target]
    };
    break
  od;

  if  /* TxnState._confirm_rejection, and _confirm_rejection in compare.py */
  :: !(reads & ~only(target)) || planted(rejection_ignores_the_reads) -> outcome(nothing_to_confirm)
  :: else ->
    if
    :: !has_absent_key -> unchecked = reads; !unchecked -> outcome(confirmed_by_a_reread)
    :: has_absent_key && (is_permanent || planted(rejection_trusts_absent_keys)) ->
      /* TxnState.confirm_reads, by rereads or a commit: all reads hold at some later moment (T6). */
      is_unchanged(0) && is_unchanged(1) && is_unchanged(PRIMARY - 1) && is_unchanged(PRIMARY) ->
      outcome(permanent_failure_confirmed)
    :: has_absent_key && !is_permanent ->
      atomic { read(target, record); fails_at(record) };  /* explain_rejection */
      commit_reads((fails && (record || !revision[target]))); outcome(confirmed_by_a_commit)
    fi
  fi;
report:
  assert(has_held)
}
