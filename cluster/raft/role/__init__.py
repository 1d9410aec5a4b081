"""What a replica does as follower, candidate and leader, and the parts of a leader."""
