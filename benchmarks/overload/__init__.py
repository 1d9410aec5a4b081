"""How many calls succeed when more arrive than a cluster can serve, and how soon it recovers."""
