"""Tests between hosts that have a real TCP stack each. They need root, and skip without it."""
