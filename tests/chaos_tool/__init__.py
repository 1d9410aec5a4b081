"""Unit tests of `kvstore chaos`. Runs on real clusters are in tests/process and tests/chaos."""
