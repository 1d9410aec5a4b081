"""What a chaos run reads from a compose file."""
