"""Tests of the tools that test the product: `make test-tools`."""
