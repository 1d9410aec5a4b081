"""Each feature through each interface, beside the peer that a user would pick."""
