"""Asks other nodes which cluster they run, for as long as this node runs.

`cluster/serving.py` decides what the node does about their responses. `job.py` has the timer, and
carries out each verdict. `questions.py` gathers the facts, and `search.py` finds peers that have
new addresses.
"""
