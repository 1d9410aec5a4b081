"""Tests of chaos runs on containers that need no engine. `tests/docker` has the others."""
