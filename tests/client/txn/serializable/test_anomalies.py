"""The anomalies of Adya's classification at each isolation level, compared with the table in the guide.

Each scenario interleaves transactions on two keys, and returns whether the anomaly has happened. A transaction that
fails, or would have to wait for a lock, has prevented it. Source: A. Adya, Weak Consistency (MIT, 1999), section 3.2.
"""

import contextlib
from pathlib import Path

import pytest

from pytikv import KeyLocked, WriteConflict

GUIDE = Path(__file__).parents[4] / "docs" / "reference" / "transactions.md"
X, Y, OLD = b"k1", b"k2", b"0"
LEVELS = {
    "`serializable`": [{"isolation": "serializable"}, {"isolation": "serializable", "pessimistic": True}],
    "`SI`": [{"isolation": "SI"}],
    "`SI`, pessimistic": [{"isolation": "SI", "pessimistic": True}],
    "`RC`": [{"isolation": "RC"}],
    "`RC`, pessimistic": [{"isolation": "RC", "pessimistic": True}],
}


def put(txn, key, value):
    if txn.is_pessimistic:
        txn.lock_keys([key], wait=0)
    txn.put(key, value)


def commit(*txns):
    for txn in txns:
        txn.commit()


def count(txn):
    return len(list(txn.scan(b"k", b"l")))


def g0(db, one, two):
    put(one, X, b"1")
    put(two, X, b"2")
    put(two, Y, b"2")
    put(one, Y, b"1")
    commit(one, two)
    return len(set(db.snapshot().batch_get([X, Y]).values())) > 1


def g1a(db, one, two):
    put(one, X, b"1")
    seen = two.get(X)
    one.rollback()
    commit(two)
    return seen != OLD


def g1b(db, one, two):
    put(one, X, b"first")
    seen = [two.get(X)]
    put(one, X, b"last")
    commit(one)
    seen.append(two.get(X))
    commit(two)
    return b"first" in seen


def g1c(db, one, two):
    put(one, X, b"1")
    put(two, Y, b"2")
    seen = one.get(Y), two.get(X)
    commit(one, two)
    return seen == (b"2", b"1")


def lost_update(db, one, two):
    first, second = int(one.get(X)), int(two.get(X))
    put(one, X, b"%d" % (first + 1))
    commit(one)
    put(two, X, b"%d" % (second + 1))
    commit(two)
    return db.snapshot().get(X) == b"1"


def g_single(db, one, two):
    before = one.get(X)
    put(two, X, b"2")
    put(two, Y, b"2")
    commit(two)
    after = one.get(Y)
    commit(one)
    return before != after


def phantom(db, one, two):
    before = count(one)
    put(two, b"k3", b"2")
    commit(two)
    after = count(one)
    commit(one)
    return before != after


def g2_item(db, one, two):
    assert one.get(Y) == two.get(X) == OLD
    put(one, X, b"1")
    put(two, Y, b"2")
    commit(one, two)
    return True


def g2(db, one, two):
    assert count(one) == count(two) == 2
    put(one, b"k3", b"1")
    put(two, b"k4", b"2")
    commit(one, two)
    return count(db.snapshot()) == 4


ANOMALIES = {
    "G0": g0,
    "G1a": g1a,
    "G1b": g1b,
    "G1c": g1c,
    "P4": lost_update,
    "G-single": g_single,
    "PMP": phantom,
    "G2-item": g2_item,
    "G2": g2,
}


def documented():
    """Return the rows of the guide's table by the code in their first cell, each with its cells by their titles."""
    table = GUIDE.read_text().partition("| anomaly |")[2].partition("\n\n")[0]
    titles, _, *rows = [[cell.strip() for cell in line.strip("|").split("|")] for line in table.splitlines()]
    return {row[0].rpartition("(")[2].rstrip(")"): dict(zip(titles, row[1:], strict=True)) for row in rows}


def happens(db, scenario, options):
    with db.begin() as txn:
        txn.batch_put({X: OLD, Y: OLD})
        txn.batch_delete([b"k3", b"k4"])
    with contextlib.ExitStack() as stack:
        txns = [db.begin(**options) for _ in range(2)]
        for txn in txns:
            stack.callback(txn.rollback)
        with contextlib.suppress(WriteConflict, KeyLocked):
            return scenario(db, *txns)
    return False


def test_the_guide_has_every_anomaly():
    assert list(documented()) == list(ANOMALIES)


@pytest.mark.parametrize("anomaly", ANOMALIES)
def test_an_anomaly_is_possible_where_the_guide_says_so(db, anomaly):
    for level, variants in LEVELS.items():
        for options in variants:
            found = "possible" if happens(db, ANOMALIES[anomaly], options) else "no"
            assert found == documented()[anomaly][level], options
