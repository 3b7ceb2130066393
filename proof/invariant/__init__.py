"""Why the claim holds: statements that are true at the start, that each step keeps true, and that imply the claim.

Z3 checks all three, so you need not trust anything in this folder.
"""
