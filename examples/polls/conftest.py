"""Gives each test an empty store in memory."""

import os

import django
import pytest

from pytikv import TransactionClient

# These come before any import of `store`, so that no test can reach a real store.
os.environ["PYTIKV_URL"] = "embedded://:memory:"
os.environ["DJANGO_SETTINGS_MODULE"] = "polls.settings"
django.setup()


@pytest.fixture(autouse=True)
def db(tikv_db: TransactionClient, monkeypatch: pytest.MonkeyPatch) -> TransactionClient:
    """Replace the client of the service."""
    monkeypatch.setattr("polls.store.db", tikv_db)
    return tikv_db
