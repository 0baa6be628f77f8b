"""Shows which parts of a backup a continued run reads again."""

import os

import pytest

from pytikv.backup.folder.folders import Folder


def age_parts(folder):
    """Make the parts older than the ledger, however coarse the file system's clock is."""
    for path in folder.glob("*.zst"):
        os.utime(path, (1e9, 1e9))


@pytest.fixture
def read_parts(monkeypatch):
    """Return a list that gets the names of the parts that are read."""
    names, read = [], Folder.read

    def note(folder, name, limit):
        if name.endswith(".zst"):
            names.append(name)
        return read(folder, name, limit)

    monkeypatch.setattr(Folder, "read", note)
    return names
