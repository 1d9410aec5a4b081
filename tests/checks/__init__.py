"""Tests of the Makefile, `.ci/run` and the workflows."""
