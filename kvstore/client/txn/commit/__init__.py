"""The client's side of the two-phase commit, and the permits that writes with exact fences need."""
