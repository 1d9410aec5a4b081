"""Mutation tests: each mutant is a planted bug that breaks one rule, and a test must find it.

    python -m tools.mutants                     plant each mutant, and report which test finds it
    python -m tools.mutants NAME …              plant only these mutants
    python -m tools.mutants NAME -- COMMAND …   run any command with one mutant planted
    python -m tools.mutants --record --missing  fill the gaps in `catalogue/finders.json`
    python -m tools.mutants --promises          plant only the mutants of the manual's promises

To add a mutant, add a table to a file in `catalogue/`: its name, the bug in one sentence
(`mistake`), a piece of code (`old`) and its faulty replacement (`new`). `old` must occur exactly
once in `cluster/`, `kvstore/`, the alerts, the chart and the Compose file; quote no more than that
requires. A mutant names no file or function, so it still applies when its code moves.

If `tests/docs/promises.toml` names a mutant, every test that it names with the mutant must find it.
"""
