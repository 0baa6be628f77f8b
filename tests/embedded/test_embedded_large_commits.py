"""Large transactions in an embedded store are committed directly, or with a few large prewrites."""

from collections import Counter
from typing import Any

import pytest

import pytikv


@pytest.mark.parametrize(
    ("one_pc", "requests"), [(True, {}), (False, {"KvPrewrite": 3, "KvCommit": 2})], ids=["directly", "two phases"]
)
def test_requests(one_pc: bool, requests: dict[str, int]) -> None:
    keys = 300
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        commands: Any = db._core._backend._commands  # type: ignore[attr-defined]
        execute, sent = commands.execute, Counter[str]()

        def counted(name: str, request: Any) -> Any:
            sent[name] += 1
            return execute(name, request)

        commands.execute = counted
        with db.begin(async_commit=False, one_pc=one_pc) as txn:
            for number in range(keys):
                txn.put(b"%06d" % number, b"v" * 10_000)
        assert sent["KvPrewrite"] == requests.get("KvPrewrite", 0)
        assert bool(sent["KvCommit"]) == ("KvCommit" in requests)
        assert sum(1 for _ in db.snapshot().scan(keys_only=True)) == keys
        assert not db.check_consistency().damage
