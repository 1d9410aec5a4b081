/* Did the reads of a transaction that only reads hold at one moment? Invariant T6.

   The transaction reads KEYS keys, in one partition or in one each. Meanwhile other transactions
   and plain writes make WRITES changes, and a key may expire without a new revision.

   locked_keys.pml checks how a leader serves one response, and this model relies on the result.
   The judge demands a moment after the first reads, so those may be as stale as they like. */
#include "common.h"

mtype = { absent_keys_not_confirmed, rereads_at_one_revision_count_as_one };

bool is_one_partition;
byte value[KEYS];             /* 0: absent. Each put has a new value, like a key's revision. */
byte revision;                /* of the one partition */
byte new_value[KEYS], versions[KEYS], writes;
byte intents, committed;      /* sets of keys, which other transactions are about to write */

/* The reader */
byte seen[KEYS];
bool has_absent_key, is_confirming;
byte unasked, unanswered;     /* sets of keys */
short revisions;              /* the set of the responses' revisions */
byte shared_locks;

bool has_held;                /* the judge: all reads were true together */

hidden byte i, wrong;
#define ALL (only(KEYS) - 1)
#define truth(k) (has(committed, k) -> new_value[k] : value[k])
#define is_one_revision (is_one_partition && !(revisions & (revisions - 1)))

inline judge() {
  wrong = 0;
  for (i : 0 .. KEYS - 1) { wrong = wrong + (truth(i) != seen[i]) };
  has_held = has_held || is_confirming && !wrong
}

/* A plain write is a prepare, a commit and a resolve in a row. */
proctype writer(byte k) {
  do
  :: atomic {  /* TwoPhaseApplier._prepare */
      writes < WRITES && !has(intents | shared_locks, k) -> writes++; add(intents, k);
      if :: versions[k]++; new_value[k] = versions[k] :: value[k] fi;
      printf("key %d gets an intent to become %d\n", k, new_value[k])
    }
  :: atomic {  /* TwoPhaseApplier._commit, of this key alone or of all prepared keys */
      has(intents & ~committed, k) -> if :: add(committed, k) :: committed = intents fi;
      d_step { printf("the set of committed intents is %d\n", committed); judge() }
    }
  :: d_step {  /* TwoPhaseApplier._resolve, after a commit or an abort */
      has(intents, k) -> printf("key %d is resolved\n", k);
      when(has(committed, k), value[k] = new_value[k]; revision = revision + is_one_partition);
      remove(intents, k); remove(committed, k); new_value[k] = 0
    }
  :: d_step {  /* unexpired_records */
      writes < WRITES && value[k] && !has(intents | shared_locks, k) ->
      printf("key %d expires\n", k); writes++; value[k] = 0; judge()
    }
  od
}

/* A changed key ends the transaction with a conflict. Here the reader then simply stops. */
inline reread_key(k) {
  if
  :: d_step { has(unasked & ~committed, k) -> remove(unasked, k) }  /* IntentReads.defer_if_blocked */
  :: d_step {                                                       /* ReadServer.serve */
      has(unanswered & ~unasked, k) && value[k] == seen[k] ->
      printf("key %d is unchanged at revision %d\n", k, revision);
      remove(unanswered, k); add(revisions, revision)
    }
  fi
}

/* TxnState._reread, where each key may show another moment */
inline reread() {
  d_step { unasked = ALL; unanswered = ALL };
  do :: reread_key(0) :: reread_key(1) :: reread_key(KEYS - 1) :: !unanswered -> break od
}

init {
  byte k;
  atomic {
    assert(KEYS <= 3);
    if :: is_one_partition = true :: skip fi;
    for (k : 0 .. KEYS - 1) { if :: value[k] = 1; versions[k] = 1 :: skip fi; run writer(k) };
    k = 0
  };
  do
  :: d_step {  /* read_record, which ignores intents */
      k < KEYS -> seen[k] = value[k]; printf("key %d is read as %d\n", k, seen[k]);
      has_absent_key = has_absent_key || !seen[k]; k++
    }
  :: d_step { k == KEYS -> k = 0; is_confirming = true; judge() }; break
  od;

  /* TxnState.confirm_reads. A single response with an absent key is left to locked_keys.pml. */
  reread();
  if
  :: !has_absent_key -> outcome(confirmed_by_one_reread)
  :: planted(absent_keys_not_confirmed)
  :: planted(rereads_at_one_revision_count_as_one) && is_one_revision
  :: else ->
    if :: is_one_revision -> reread() :: else fi;
    if
    :: is_one_revision -> outcome(confirmed_by_two_rereads)
    :: else ->
      revisions = 0;
      do  /* TxnState._commit_parts. commit.pml checks that a commit finds its locks intact. */
      :: d_step { k < KEYS && !has(intents, k) && value[k] == seen[k] -> add(shared_locks, k); k++ }
      :: k == KEYS -> outcome(confirmed_by_a_commit); break
      od
    fi
  fi;
  assert(has_held)
}
