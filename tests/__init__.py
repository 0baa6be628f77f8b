"""The tests of pytikv. Their folders are those of `src/pytikv`; `CONTRIBUTING.md` describes the others."""

import os
import sys

import pytest
from _pytest.assertion.rewrite import AssertionRewritingHook

# If the environment disables .pyc files, every worker and every process that a test starts would have to compile
# everything again. This comes before the imports of conftest.py, which take seconds to compile.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# pytest rewrites the assertions of each package that has a plugin, which takes twice as long as compiling it.
# The processes that tests start could not use the result either.
for finder in sys.meta_path:
    if isinstance(finder, AssertionRewritingHook):
        finder._must_rewrite -= {"pytikv", "hypothesis", "xdist"}

# Outside test files, pytest shows the values of a failed assertion only in these modules.
pytest.register_assert_rewrite(
    "tests.support",
    "tests.backup.members",
    "tests.backup.running",
    "tests.jobs.order_jobs",
    "tests.model.transfer.item_files",
    "tests.model.patterns.group_commit.grouped_calls",
    "tests.observe.exporters",
    "tests.server.raftstore.driving",
    "tests.server.services.txn_calls",
    "tests.tools.cli.shop",
)
