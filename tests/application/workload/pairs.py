"""Draws calls on plain keys, which a transaction may use beside its tables."""

from __future__ import annotations

from tests.application.truth.answers import Call
from tests.application.truth.database import PAIRS
from tests.application.workload.draw import Draw

_KEYS = [b"pair %d" % number for number in range(8)]


def scan_pairs(draw: Draw) -> Call:
    start, end = sorted(draw.sample([b"pair", *_KEYS, b"pairs"], 2))
    limit, most, reverse = draw.choice([None, None, 1, 3]), draw.choice([None, 1, 2]), draw.chance(0.5)

    def expect(db):
        found = sorted((pair for pair in db.stored[PAIRS].items() if start <= pair[0] < end), reverse=reverse)
        return [value for _, value in found if value][:limit][:most]

    options = f"limit={limit}, reverse={reverse}, batch_size={draw.choice([1, 2, 9])}"
    return Call(f"take_values(txn.scan(prefix + {start}, prefix + {end}, {options}), {most})", expect)


def write_pairs(draw: Draw) -> Call:
    pairs = {key: b"%d" % draw.randrange(1000) for key in draw.some(_KEYS, 1, 3)}
    if draw.chance(0.3):
        key = draw.choice(_KEYS)
        return Call(f"txn.delete(prefix + {key})", lambda db: db.write_pairs({key: None}))
    items = ", ".join(f"prefix + {key}: {value}" for key, value in pairs.items())
    return Call(f"txn.batch_put({{{items}}})", lambda db: db.write_pairs(pairs))
