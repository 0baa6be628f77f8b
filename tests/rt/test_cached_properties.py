"""No cached property takes a lock, which a forked child could inherit from another thread."""

import re
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytikv
from pytikv._support.properties import cached_property


def test_two_threads_compute_a_property_at_once():
    both = threading.Barrier(2, timeout=30)

    class Owner:
        @cached_property
        def place(self):
            return both.wait()

    owners = [Owner(), Owner()]
    with ThreadPoolExecutor(2) as pool:
        assert set(pool.map(lambda owner: owner.place, owners)) == {0, 1}
    assert {owner.place for owner in owners} == {0, 1}


def test_the_source_uses_no_other_cached_property():
    pattern = re.compile(r"@functools\.cached_property|from functools import .*cached_property")
    users = [
        path.name for path in Path(pytikv.__file__).parent.rglob("*.py") if pattern.search(path.read_text("utf-8"))
    ]
    assert users == ["properties.py"]
