"""The tests of pytikv. Their folders are those of `src/pytikv`; `CONTRIBUTING.md` describes the others."""

import os
import sys

import pytest

# If the environment disables .pyc files, every worker and every process that a test starts would have to compile
# everything again. This comes before the imports of conftest.py, which take seconds to compile.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

pytest.register_assert_rewrite("tests.support")
