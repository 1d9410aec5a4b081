"""Properties of a standby: the rights in it, and the repetition of its commands."""
