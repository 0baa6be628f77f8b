"""A module of tables for the `table` commands, and a fixture that fills them."""

import sys

import pytest

MODULE = """
import dataclasses
from pytikv.model import Table

@dataclasses.dataclass
class User:
    id: int
    email: str
    age: int | None = None
    bio: str = ""
    tags: list[str] = dataclasses.field(default_factory=list)

users = Table("user", User, key="id", unique=["email"], index=["age"], groups={"bio": ["bio"]}, shards=2)
texts = Table("text", User, key="id", unique=["email"], keys="text", prefix=b"app/")
others = Table("user2", User, key="id", index=["age"])
"""


@pytest.fixture
def shop(tmp_path, monkeypatch, run):
    """Three tables of five rows."""
    (tmp_path / "changed_tables.py").write_text(MODULE)
    monkeypatch.setenv("PYTIKV_TABLES", str(tmp_path / "changed_tables.py"))
    monkeypatch.syspath_prepend(tmp_path)
    lines = "".join(f'{{"id": {n}, "email": "{n}@x", "age": 30, "bio": "long"}}\n' for n in range(5))
    for name in ("user", "text", "user2"):
        assert run("table", "load", name, "-", "--format", "jsonl", stdin=lines).code == 0
    yield run
    del sys.modules["changed_tables"]
