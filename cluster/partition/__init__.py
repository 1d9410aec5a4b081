"""Partitioning: which nodes hold each part of the data, and which node should lead it.

Read in this order: `ranges` divides the hash space, `ring` maps ranges to nodes, `map` defines the
agreed cluster map, `placement` builds the first map and plans leadership transfers, `meta` is the
state machine that produces every later map, `membership_changes` makes each group's membership
follow the map, and `planner` chooses which partitions move next.
"""
