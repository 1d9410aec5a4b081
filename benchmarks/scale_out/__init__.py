"""Whether more nodes serve more calls, if each node has the same share of a core."""
