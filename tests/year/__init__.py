"""A year of use on real processes whose clocks jump (docs/internals/testing.md).

`year.py` has the course of a run, `jobs.py` and `residents.py` the clients, `absences.py` what
jumps alone cannot show, and `census.py` and `caps.py` what may grow.
"""
