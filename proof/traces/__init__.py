"""Trace validation: checks that the model allows the histories that the Rust code has gone through.

The replay must run the very steps that are proved, but on known values. So before state.py and protocol.py are
imported, this package puts its own modules in place of their two notations. It can't share a process with the proof.
"""

import sys

from traces import concrete_logic, concrete_z3

sys.modules["logic"] = concrete_logic
sys.modules["z3"] = concrete_z3
