"""Models of the transactions in Promela, which Spin checks in every order of their steps.

`make models` checks them all. docs/internals/protocols.md says what they assume and leave out.

    python -m tests.models commit                       one model and its planted bugs
    python -m tests.models --bug success-rolled-back    the steps by which a bug does harm

To read a model, begin with its first comment and its assertions, and know this much Promela:

- A statement that is only a condition waits until the condition holds. `a -> b` means `a; b`, and
  `(a -> b : c)` is a conditional expression.
- `if :: ... :: ... fi` takes any option whose first statement need not wait, and `do ... od`
  repeats that. Spin tries every choice, and every order of the processes.
- `atomic` and `d_step` make one step of several statements. A `d_step` always takes the first
  possible option, so a free choice needs `atomic`.
- common.h defines `planted`, `outcome`, `when` and sets.

A step is what the code does without waiting, and its comment names the function. If you change
that function's rules, change the model too. Turn a counterexample into a scripted test that fails
on the code (tests/simulation/test_transaction_races.py has examples) before you repair either.
"""
