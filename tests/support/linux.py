"""Skips tests that need a feature of Linux."""

import sys

import pytest

needs_proc = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
needs_loopback_range = pytest.mark.skipif(sys.platform != "linux", reason="needs 127.0.0.2")
