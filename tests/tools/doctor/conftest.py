"""Common fixtures of the tests of `pytikv doctor`."""

import pytest

from pytikv.client.txn.gc.visibility import Visibility


@pytest.fixture(autouse=True)
def nobody_waits_for_readers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace garbage collection, which takes 100 s over the network. These servers have no other readers."""
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
