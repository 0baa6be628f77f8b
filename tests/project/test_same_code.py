"""`tools/same_code.py` accepts changes to comments and docstrings, and no others."""

import shutil
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

SOURCE = '''"""A module."""
LIMIT = 1  # a comment
"""An attribute."""
class Failed(Exception):
    """An error."""
def fail():
    raise Failed("a message")
'''


def git(folder, *arguments):
    if not shutil.which("git"):
        pytest.skip("git is not installed")
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.invalid", "-c", "commit.gpgsign=false"]
    subprocess.run(["git", *identity, *arguments], cwd=folder, check=True, capture_output=True)


def commit(folder):
    git(folder, "add", ".")
    git(folder, "commit", "-m", "Change")


def is_accepted(folder, *arguments):
    command = [sys.executable, ROOT / "tools" / "same_code.py", *arguments]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    assert not done.stderr
    return done.returncode == 0


@pytest.mark.parametrize(
    ("name", "source", "is_same"),
    [
        ("old.py", SOURCE.replace("An ", "The ").replace("# a comment", "").replace('"""A module."""', ""), True),
        ("old.py", SOURCE.replace('"""An error."""', "pass"), True),
        ("old.py", SOURCE.replace("a message", "another message"), False),
        ("old.py", SOURCE.replace("= 1", "= 1.0"), False),
        ("new.py", SOURCE, False),
    ],
    ids=["prose", "pass", "message", "constant", "new file"],
)
def test_only_changes_to_prose_are_accepted(tmp_path, name, source, is_same):
    git(tmp_path, "init")
    (tmp_path / "old.py").write_text(SOURCE, encoding="utf-8")
    commit(tmp_path)
    (tmp_path / name).write_text(source, encoding="utf-8")
    assert is_accepted(tmp_path) == is_same
    commit(tmp_path)
    assert is_accepted(tmp_path, "HEAD") == is_accepted(tmp_path, "HEAD~..HEAD") == is_same
