"""Tests of the simulator. tests/simulation uses the simulator to test the product."""
