"""The near cache, which a watch keeps up to date."""
