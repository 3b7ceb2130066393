"""Reaching the server, through the program's client or past it."""
