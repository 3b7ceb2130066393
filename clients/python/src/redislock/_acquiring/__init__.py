"""Getting a lock that is not simply free."""
