"""Each invariant checker, with cases that it must accept and violations that it must find."""
