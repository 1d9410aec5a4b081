/* Does a read of locked keys return what was true during the call? Invariants T5, T6 and X2.

   One get, scan or reread of two keys in one partition. Beside it run TXNS transactions, which
   each lock one key and have another primary, and WRITES plain writes. The partition's clock
   advances TICKS times, and expired keys are removed at any later time, or never.

   The reader's leader may fall behind or be deposed whenever it waits for a status. After a
   leadership check, it reads the latest state: to read that state later would only lengthen the
   call. A read that fails simply stops. A pause of writes may end at any time, so it is left out. */
#include "common.h"

mtype = {
  get_ignores_intents, read_shares_an_earlier_status, status_needs_no_second_check,
  resolve_stands_for_the_second_check, scan_believes_old_answers, scan_ignores_hidden_keys,
  unlock_hides_a_key_unnoticed, reread_of_absent_key_is_torn, range_revives_expired_keys,
  locked_key_expires
};
mtype = { GET, SCAN, REREAD, SHARE, PUT, DELETE };

typedef Partition {
  byte value[2];              /* 0: absent. Each put has a new value, like a key's revision. */
  byte expiry[2];             /* 0: no TTL */
  byte intents;               /* a set of transactions */
  byte clock;
  byte index, revision        /* since the read arrived. Only planted bugs need the revision. */
};
Partition latest;             /* after all committed entries */
Partition applied;            /* at the reader's leader */

/* Transactions */
byte lockers[2], writers[2];  /* for each key, a set of transactions */
byte new_value[TXNS], committed, txns, writes, versions[2];

/* The read */
mtype kind;                   /* 0 until the read arrives */
bool is_atomic, has_checks;
byte version, earlier;        /* IntentChecks.index, and the intents up to that index */
byte outline[2];              /* IntentChecks.outline, together with `earlier` */
byte uncommitted;             /* IntentChecks.uncommitted */
byte asked, pending;          /* the transactions of this round of status checks */
byte shared_undecided;        /* responses to status checks of earlier reads */

/* The judge */
byte truth[2];                /* changes at a transaction's commit, before its resolve */
int moments;                  /* the set of pairs that `truth` has been during the read */
#define fits(k, mode) (mode != PUT || versions[k] < 4)  /* `moments` has room for four values a key */
#define pair(a, b) (5 * (a) + (b))
#define pairs_with_first(a) (31 << pair(a, 0))
#define pairs_with_second(b) (1082401 << (b))  /* every fifth bit */

hidden byte i;
#define is_locked(s, k) (s.intents & lockers[k])
#define is_due(s, k) (s.expiry[k] && s.expiry[k] <= s.clock)
#define visible(s, k) (is_due(s, k) && !is_locked(s, k) -> 0 : s.value[k])  /* unexpired_records */
#define blocking (applied.intents & (writers[0] | writers[1]))              /* blocking_intents */

/* Status checks hold while the applied index stays the same. Two weaker rules are planted bugs. */
#define expiry_clock (is_due(applied, 0) || is_due(applied, 1) -> applied.clock : 0)
#define current_version (planted(scan_ignores_hidden_keys) -> applied.revision : \
  (planted(unlock_hides_a_key_unnoticed) -> 4 * applied.revision + expiry_clock : applied.index))

/* Apart from a write, only an expiry changes the truth. */
inline judge() {
  for (i : 0 .. 1) {
    if
    :: latest.intents & writers[i] & committed
    :: else ->
      when(!visible(latest, i) && !is_locked(latest, i), truth[i] = 0);
      assert(visible(latest, i) == truth[i])  /* X2: a locked key stays, and no key comes back */
    fi
  };
  when(kind, add(moments, pair(truth[0], truth[1])))
}

inline end_entry() { when(kind && kind != GET, latest.index++); judge() }

/* PartitionChanges._put, PartitionChanges._delete */
inline store(k, new, until) {
  when(BUG && kind && (new || latest.value[k]), latest.revision++);
  latest.value[k] = new; latest.expiry[k] = until
}

/* PartitionChanges._expire_named_keys or PartitionChanges._check_ranges; TwoPhaseApplier._prepare */
inline prepare(k, mode) {
  d_step {
    txns < TXNS && fits(k, mode) && (txns || k == 0) &&  /* the keys are symmetric */
    !(latest.intents & (mode == SHARE -> writers[k] : lockers[k])) ->
    printf("transaction %d prepares: %e key %d\n", txns, mode, k);
    when(!visible(latest, k) && !(mode == SHARE && planted(range_revives_expired_keys)), store(k, 0, 0));
    add(latest.intents, txns); add(lockers[k], txns);
    when(mode != SHARE, add(writers[k], txns));
    when(mode == PUT, versions[k]++; new_value[txns] = versions[k]);
    txns++; end_entry()
  }
}

inline write(k, mode, until) {
  d_step {
    kind && writes < WRITES && until <= TICKS && fits(k, mode) &&
    !is_locked(latest, k) && (mode == PUT || latest.value[k]) ->
    printf("%e key %d, expiry %d\n", mode, k, until);
    if :: mode == PUT -> versions[k]++; truth[k] = versions[k] :: else -> truth[k] = 0 fi;
    store(k, truth[k], until); writes++; end_entry()
  }
}

inline step_of_key(k) {
  if
  :: prepare(k, SHARE) :: prepare(k, PUT) :: prepare(k, DELETE)
  :: write(k, PUT, 0) :: write(k, PUT, latest.clock + 1) :: write(k, DELETE, 0)
  :: d_step {  /* PartitionChanges._expire */
      is_due(latest, k) && (!is_locked(latest, k) || planted(locked_key_expires)) ->
      printf("expired key %d is removed\n", k); store(k, 0, 0); end_entry()
    }
  fi
}

inline step_of_transaction(t) {
  if
  :: d_step {  /* TwoPhaseApplier._commit, in the primary. Readers never ask about a shared lock. */
      has(latest.intents & ~committed & (writers[0] | writers[1]), t) ->
      printf("transaction %d commits\n", t);
      when(planted(read_shares_an_earlier_status), add(shared_undecided, t));
      add(committed, t); truth[has(writers[1], t)] = new_value[t]; judge()
    }
  :: d_step {  /* TwoPhaseApplier._resolve, after a commit or an abort */
      kind && has(latest.intents, t) -> printf("transaction %d is resolved\n", t);
      when(has(committed, t), store(has(writers[1], t), new_value[t], 0));
      remove(latest.intents, t); new_value[t] = 0; end_entry()
    }
  /* IntentResolver._check_and_resolve. By T3, a commit may be forgotten once it is resolved. */
  :: d_step { has(pending & committed, t) -> printf("status %d: committed\n", t); remove(pending, t) }
  :: d_step {
      has(pending & (~committed | ~latest.intents | shared_undecided), t) ->
      printf("status %d: undecided or aborted\n", t); remove(pending, t); add(uncommitted, t)
    }
  fi
}

inline catch_up() {
  for (i : 0 .. 1) { applied.value[i] = latest.value[i]; applied.expiry[i] = latest.expiry[i] };
  applied.intents = latest.intents; applied.revision = latest.revision; applied.clock = latest.clock;
  applied.index = latest.index; printf("the leader has applied all entries\n")
}

/* Writes and resolves begin when the read has arrived, because `create` covers earlier ones. */
proctype others() provided (!kind || asked) {
  do
  :: step_of_key(0) :: step_of_key(1)
  :: step_of_transaction(0) :: step_of_transaction(1) :: step_of_transaction(TXNS - 1)
  :: d_step {  /* KeyExpirer.tick, or any other entry with a time */
      latest.clock < TICKS && max(latest.expiry[0], latest.expiry[1]) > latest.clock ->
      latest.clock++; printf("the clock is at %d\n", latest.clock); end_entry()
    }
  :: d_step { asked & committed & ~latest.intents -> catch_up() }  /* to a resolve, or beyond */
  od
}

/* IntentReads.defer_if_blocked. The read is deferred if `asked` is not empty. */
inline defer_if_blocked() {
  if
  :: blocking && !(kind == GET && planted(get_ignores_intents)) ->
    when(has_checks && is_atomic && version != current_version && !planted(scan_believes_old_answers),
         has_checks = false; outcome(status_checks_begin_again));
    if
    :: !has_checks ->
      has_checks = true; earlier = blocking; uncommitted = 0; version = current_version;
      when(kind == REREAD, outline[0] = applied.value[0]; outline[1] = applied.value[1])
    :: else
    fi;
    asked = blocking & earlier & ~uncommitted
  :: else -> asked = 0
  fi
}

#define first visible(applied, 0)
#define second visible(applied, 1)
#define needs_one_moment (kind == SCAN || kind == REREAD && !(first && second))

/* ReadServer.serve */
inline serve() {
  defer_if_blocked();
  if  /* IntentReads.defer_if_torn */
  :: !asked && kind == REREAD && has_checks && needs_one_moment && !planted(reread_of_absent_key_is_torn) ->
    if
    :: first == outline[0] && second == outline[1] && blocking == earlier ->
      when(version != current_version, outcome(reread_ignores_another_entry))
    :: else -> is_atomic = true; defer_if_blocked()
    fi
  :: else
  fi;
  pending = asked;
  if
  :: asked -> printf("the leader begins status checks\n")
  :: else ->
    printf("the read returns %d and %d\n", first, second);
    assert(moments & pairs_with_first(first) && moments & pairs_with_second(second));  /* T5 */
    assert(!needs_one_moment || has(moments, pair(first, second)));                    /* T6 */
    when(kind == GET && !has(moments, pair(first, second)), outcome(get_shows_two_moments));
    when(kind == SCAN && blocking, outcome(scan_served_beside_an_intent));
    when(kind == REREAD && needs_one_moment && blocking, outcome(reread_served_beside_an_intent));
    when(first && is_due(applied, 0), outcome(lock_keeps_an_expired_key));
    when(!first && applied.value[0], outcome(expired_key_is_hidden))
  fi
}

inline create(k) {
  if :: skip :: versions[k] = 1 fi;
  do :: versions[k] && latest.expiry[k] < TICKS -> latest.expiry[k]++ :: break od;
  latest.value[k] = versions[k]; truth[k] = versions[k];
  printf("key %d is %d, expiry %d\n", k, truth[k], latest.expiry[k])
}

init {
  atomic { assert(TXNS <= 3); create(0); create(1); run others() };
  atomic {  /* An earlier arrival would only add moments, so the first leadership check is instant. */
    if :: kind = GET :: kind = REREAD :: kind = SCAN; is_atomic = true fi;
    d_step { printf("a %e arrives\n", kind); judge(); catch_up(); serve() }
  };
  /* IntentReads.resume, where any status may be the last to arrive. If KeyExpirer.filter_expired
     or the budget of a turn defers the read further, it just takes one of these steps later. */
  do
  :: d_step {  /* a leadership check, which a deposed leader never passes */
      asked && !pending -> when(!planted(status_needs_no_second_check), catch_up()); serve()
    }
  :: d_step {  /* the last status was "committed", and its resolve is applied */
      !pending && asked & ~uncommitted & ~applied.intents ->
      when(applied.intents != latest.intents, outcome(outdated_leader_goes_on));
      when(!planted(resolve_stands_for_the_second_check), uncommitted = 0); serve()
    }
  od
}
