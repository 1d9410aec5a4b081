/* Is each write applied at most once, and is its caller told the truth? Invariants E1 to E3.

   One client sends WRITES concurrent commands to one partition, under at most IDS request ids in
   all. It retries without limit, with up to IN_FLIGHT attempts on their way. An attempt may be
   refused, lost, or applied long after its timeout. Other clients cause EVICTIONS evictions.

   Only entries that change the sessions are numbered. A full window is one more definite refusal. */
#include "common.h"

mtype = {
  retry_applied_again, late_copy_applied_again, forgotten_session_opened_again,
  session_reopens_beside_an_unfinished_command, refused_retry_counts_as_not_applied,
  deposed_leader_reports_not_applied, new_session_although_maybe_applied
};
mtype = { SENT, RESULT, REFUSED, FORGOTTEN, SESSION_UNKNOWN, NOT_APPLIED, OUTCOME_UNKNOWN };

/* The request ids, by sequence number. Here the numbers continue from one session to the next. */
typedef RequestId { byte session, lowest, opened_after };
RequestId ids[IDS + 1];
byte write_of[IDS + 1];

/* The partition. A session exists if its `last_index` is not 0. */
typedef Session { byte kept, lowest, last_index };
Session sessions[IDS + 1];
byte applied_index, forgotten_through, evictions;

/* The client */
byte session, opened_after, last_sequence;
byte unfinished;                /* WriteSession.open, as a set of sequence numbers */
byte sequence_of[WRITES];       /* 0: the write has no request id */
byte attempts[WRITES];          /* those whose response the client awaits */
bool has_lost_attempt[WRITES];
mtype reported[WRITES];

bool is_applied[WRITES];        /* the judge */

#define is_in_doubt(w) (has_lost_attempt[w] || attempts[w])  /* WriteSection.doubt */

inline unseal(w) { remove(unfinished, sequence_of[w]); sequence_of[w] = 0 }

/* WriteQueue.settle */
inline settle(w, result) {
  printf("the caller of write %d gets %e\n", w, result);
  assert(result == OUTCOME_UNKNOWN || is_applied[w] == (result == RESULT));  /* E3 */
  reported[w] = result; unseal(w); has_lost_attempt[w] = false
}

active [WRITES] proctype queue() {
  do
  :: atomic {  /* WriteSession.seal. The client may know any index that the partition has applied. */
      !reported[_pid] && !sequence_of[_pid] && last_sequence < IDS && last_sequence >= _pid ->
      do
      :: (!unfinished || planted(session_reopens_beside_an_unfinished_command)) &&
         opened_after < applied_index -> opened_after++
      :: break
      od;
      last_sequence++; sequence_of[_pid] = last_sequence; add(unfinished, last_sequence);
      ids[last_sequence].session = session; write_of[last_sequence] = _pid;
      ids[last_sequence].opened_after = opened_after;
      do :: has(unfinished, ids[last_sequence].lowest) -> break :: else -> ids[last_sequence].lowest++ od;
      printf("write %d gets id %d: session %d, opened after %d\n", _pid, last_sequence, session, opened_after)
    }
  :: d_step {  /* WriteQueue._unseal, after a new session or the timeout of one of several callers */
      sequence_of[_pid] && (!is_in_doubt(_pid) ||
        planted(new_session_although_maybe_applied) && ids[sequence_of[_pid]].session != session) ->
      unseal(_pid)
    }
  /* WriteQueue.expire */
  :: d_step { sequence_of[_pid] && is_in_doubt(_pid) -> settle(_pid, OUTCOME_UNKNOWN) }
  :: d_step { sequence_of[_pid] && !is_in_doubt(_pid) -> settle(_pid, NOT_APPLIED); outcome(not_applied) }
  od
}

#define id ids[sequence]
#define write write_of[sequence]
#define stored sessions[id.session]

/* SessionTable.lookup, SessionTable.store */
inline apply() {
  if  /* in a d_step, the first rule that matches */
  :: !stored.last_index && id.opened_after < forgotten_through && !planted(forgotten_session_opened_again) ->
    state = SESSION_UNKNOWN; refused_at = applied_index
  :: has(stored.kept, sequence) && !planted(retry_applied_again) ->
    state = RESULT; outcome(retry_gets_the_stored_result)
  :: sequence < stored.lowest && !planted(late_copy_applied_again) ->
    state = FORGOTTEN; outcome(late_copy_is_refused)
  :: else ->
    assert(!is_applied[write]);              /* E1, E2 */
    assert(reported[write] != NOT_APPLIED);  /* E3 */
    when(id.session, outcome(applied_in_a_new_session));
    when(!stored.last_index && !id.session && is_applied[0], outcome(evicted_session_is_reopened));
    is_applied[write] = true; state = RESULT;
    applied_index++; stored.last_index = applied_index; stored.lowest = max(stored.lowest, id.lowest);
    stored.kept = stored.kept & ~(only(stored.lowest) - 1) | only(sequence)
  fi;
  printf("the partition answers id %d with %e\n", sequence, state)
}

/* WriteQueue.on_attempt_failed */
inline end_attempt(is_lost) {
  is_awaited = false; attempts[write]--;
  when(!reported[write] && (is_lost || planted(refused_retry_counts_as_not_applied)),
       has_lost_attempt[write] = is_lost)
}

/* Responses._on_command_refused, unless the response is a result */
inline receive() {
  end_attempt(false);
  when(state == SESSION_UNKNOWN && id.session == session,  /* WriteQueue.renew_session */
       session++; opened_after = refused_at; unfinished = 0);
  if
  :: reported[write]
  :: state == RESULT -> settle(write, RESULT)
  :: !attempts[write] && (state == FORGOTTEN || state == SESSION_UNKNOWN && is_in_doubt(write)) ->
    settle(write, OUTCOME_UNKNOWN); outcome(session_expired)
  :: else
  fi
}

inline send(w) {  /* WriteQueue.dequeue */
  d_step { !state && sequence_of[w] -> sequence = sequence_of[w]; state = SENT; is_awaited = true; attempts[w]++ }
}

inline vanish() { state = 0; sequence = 0; refused_at = 0 }

active [IN_FLIGHT] proctype attempt() {
  mtype state; byte sequence, refused_at; bool is_awaited;
  do
  :: send(0) :: send(1) :: send(WRITES - 1)
  :: d_step { state == SENT -> apply(); when(!is_awaited, vanish()) }
  :: d_step {  /* never proposed, or replaced in the log (Replica.settle_applied) */
      state == SENT -> state = REFUSED; when(is_awaited, end_attempt(false)); vanish()
    }
  :: d_step { is_awaited && state != SENT -> receive(); vanish() }
  :: d_step {
      is_awaited -> printf("an attempt of id %d times out\n", sequence);
      end_attempt(true); when(state != SENT, vanish())
    }
  :: d_step {  /* Replica.on_ready: the next leader may still commit the entry */
      is_awaited && state == SENT -> printf("the leader that proposed id %d is deposed\n", sequence);
      end_attempt(!planted(deposed_leader_reports_not_applied))
    }
  od
}

active proctype other_clients() {
  byte s;
  do
  :: atomic {  /* SessionTable._evict_oldest, of any session */
      evictions < EVICTIONS -> evictions++; applied_index++; select(s : 0 .. session);
      if
      :: sessions[s].last_index -> printf("session %d is evicted\n", s);
        forgotten_through = max(forgotten_through, sessions[s].last_index);
        sessions[s].last_index = 0; sessions[s].kept = 0; sessions[s].lowest = 0
      :: printf("another client is evicted\n"); forgotten_through = applied_index
      fi;
      s = 0
    }
  od
}
