"""Runs pytest under a trace function, as coverage.py does, and fails if it has not seen the application."""

import sys

import pytest

functions = set()
sys.settrace(lambda frame, *_: functions.add(frame.f_code.co_name))
code = pytest.main()
sys.exit(code or "lock_in_two_steps" not in functions)
