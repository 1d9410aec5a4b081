"""Commands that benchmark, simulate, break and judge clusters."""
