"""The commands `bench`, `simulate`, `chaos` and `verify`: front ends to `kvstore.proof`."""
