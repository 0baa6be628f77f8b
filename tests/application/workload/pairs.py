"""Draws calls on plain keys, which a transaction may use beside its tables."""

from tests.application.truth.answers import Call
from tests.application.truth.database import PAIRS, Database
from tests.application.workload.draw import Draw

# No key fits between a key and the same with a zero byte, so these show a range that is off by one.
_KEYS = [b"pair 1", b"pair 1\0", b"pair 2", b"pair 3", b"pair 3\0", b"pair 4", b"pair 5", b"pair 6"]


def _keys(draw: Draw) -> list[bytes]:
    return _KEYS[:4] if draw.has("few pairs", 0.4) else _KEYS


def _listed(keys: tuple[bytes, ...]) -> str:
    return f"[prefix + key for key in {keys}]"


def _present(db: Database) -> dict[bytes, bytes]:
    return {key: value for key, value in db.stored[PAIRS].items() if value}


def read_pairs(draw: Draw) -> Call:
    return draw.kind({scan_pairs: 5, get_pair: 1, get_pairs: 1})(draw)


def change_pairs(draw: Draw) -> Call:
    return draw.kind({write_pair: 3, write_pairs: 1, lock_pairs: 1.5})(draw)


def scan_pairs(draw: Draw) -> Call:
    start, end = sorted(draw.sample([b"pair", *_keys(draw), b"pairs"], 2))
    limit, most = draw.choice([None, None, 1, 2, 3]), draw.choice([None, None, 1, 2, 3])
    reverse, keys_only = draw.chance(0.5), draw.chance(0.25)

    def expect(db):
        found = [(key, b"" if keys_only else value) for key, value in _present(db).items() if start <= key < end]
        return sorted(found, reverse=reverse)[:limit][:most]

    options = f"{limit=}, {reverse=}, {keys_only=}, batch_size={draw.choice([1, 2, 9])}"
    return Call(f"without(prefix, take(txn.scan(prefix + {start}, prefix + {end}, {options}), {most}))", expect)


def get_pair(draw: Draw) -> Call:
    key = draw.choice(_keys(draw))
    return Call(f"txn.get(prefix + {key})", lambda db: db.stored[PAIRS].get(key))


def get_pairs(draw: Draw, method: str = "batch_get", options: str = "") -> Call:
    keys = draw.some(_keys(draw), 1, 4)
    source = f"without(prefix, txn.{method}({_listed(keys)}{options}))"
    return Call(source, lambda db: {key: value for key, value in _present(db).items() if key in keys})


def lock_pairs(draw: Draw) -> Call:
    keys = draw.some(_keys(draw), 1, 2)
    calls = [
        Call(f"txn.lock_keys({_listed(keys)})", lambda db: None),
        Call(f"txn.exists_for_update(prefix + {keys[0]})", lambda db: keys[0] in _present(db)),
        get_pairs(draw, "batch_get_for_update", draw.choice(["", ", only_if_exists=txn.is_pessimistic"])),
    ]
    return draw.choice(calls)


def _value(draw: Draw) -> bytes:
    """Values repeat, and long ones differ only at their end."""
    return b"-" * draw.choice([0, 0, 300]) + b"%d" % draw.randrange(4)


def write_pair(draw: Draw) -> Call:
    key, value = draw.choice(_keys(draw)), _value(draw)
    if draw.chance(0.4):
        return Call(f"txn.delete(prefix + {key})", lambda db: db.write_pairs({key: None}))
    return Call(f"txn.put(prefix + {key}, {value})", lambda db: db.write_pairs({key: value}))


def write_pairs(draw: Draw) -> Call:
    pairs = {key: _value(draw) for key in draw.some(_keys(draw), 1, 3)}
    items = ", ".join(f"prefix + {key}: {value}" for key, value in pairs.items())
    return Call(f"txn.batch_put({{{items}}})", lambda db: db.write_pairs(pairs))


def move_pair(draw: Draw) -> Call:
    """A range keeps its length and its values if a pair moves within it."""
    old, new = draw.some(_keys(draw), 2, 2)

    def expect(db):
        if value := db.stored[PAIRS].get(old):
            db.write_pairs({old: None, new: value})

    return Call(f"move(txn, prefix + {old}, prefix + {new})", expect)
