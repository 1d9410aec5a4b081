"""Tests of `kvstore chaos`. Long runs are in tests/chaos."""
