"""Raft's roles (follower, candidate, leader), and the helper classes that they use."""
