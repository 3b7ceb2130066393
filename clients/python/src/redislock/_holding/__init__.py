"""Keeping a lock, from its grant to its end."""
