"""The tests of pytikv. Their folders are those of `src/pytikv`; `CONTRIBUTING.md` describes the others."""

import os
import sys

import pytest

# If the environment disables .pyc files, every worker and every process that a test starts would have to compile
# everything again. This comes before the imports of conftest.py, which take seconds to compile.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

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
