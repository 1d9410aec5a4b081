/* What all models share. __init__.py explains how to read and run them. */

/* Whether this run has the planted bug `name`: spin -DBUG=name */
#ifndef BUG
#define BUG 0
#endif
#define planted(name) (BUG == name)

/* An outcome that some run must reach. Otherwise the assertions might hold in vain. */
#ifdef PRINT_OUTCOMES
#define outcome(name) c_code { { static int is_new = 1; if (is_new) puts("reached " #name); is_new = 0; } }
#else
#define outcome(name) skip
#endif

/* An `if` without an alternative. Promela's own `if` would wait for the condition. */
#define when(condition, action) if :: (condition) -> action :: else fi

/* Sets of small numbers, as bits. */
#define only(member) (1 << (member))
#define has(set, member) (((set) >> (member)) & 1)
#define add(set, member) set = set | only(member)
#define remove(set, member) set = set & ~only(member)

#define max(a, b) ((a) > (b) -> (a) : (b))
