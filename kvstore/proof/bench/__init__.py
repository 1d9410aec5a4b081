"""Load generation and measurement: the engine of `kvstore bench` and of `benchmarks/`.

Read in this order: `generators` chooses keys, `workloads` chooses operations from published mixes,
`load` runs them on schedule, and `outcome` holds the results. `processes` runs a load in several
client processes at once, and `plot` draws the results.
"""
