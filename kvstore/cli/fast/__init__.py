"""Short commands, which start fast because they do not load the client."""
