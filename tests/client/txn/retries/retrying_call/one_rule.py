"""Threads that keep a range at no more than `PLACES` keys, with whichever pytikv they import.

As a program, this races until its input ends, and prints each commit as a line of JSON:

    PYTHONPATH=OLD/src python tests/client/txn/retries/retrying_call/one_rule.py URL
"""

import contextlib
import itertools
import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytikv

START, END = b"seat/", b"seat0"
PLACES = 3
THREADS = 3


def book_or_cancel(txn, key):
    """Take a free place, or else free the first one. Return the transaction, what it has read, and its write."""
    found = list(txn.scan(START, END))
    if len(found) < PLACES:
        txn.put(key, b"booked")
        return txn, found, key, b"booked"
    txn.delete(found[0][0])
    return txn, found, found[0][0], None


@contextlib.contextmanager
def racing(url, name, on_commit):
    """Race during the block. `on_commit` gets a commit as plain data, from any thread."""
    is_over, numbers = threading.Event(), itertools.count()

    def race(is_pessimistic):
        while not is_over.is_set():
            own = START + f"{next(numbers):05}{name}".encode()
            # A call that gives up has written nothing.
            with contextlib.suppress(pytikv.WriteConflict):
                txn, found, key, value = db.run(book_or_cancel, own, pessimistic=is_pessimistic, attempts=20)
                commit = {"start_ts": int(txn.start_ts), "commit_ts": int(txn.commit_ts), "key": key.decode()}
                on_commit(commit | {"found": [one.decode() for one, _ in found], "is_put": value is not None})

    db = pytikv.TransactionClient.connect(url, isolation="serializable", timeout=60)
    with db, ThreadPoolExecutor(THREADS) as pool:
        races = [pool.submit(race, is_pessimistic=number == 0) for number in range(THREADS)]
        try:
            yield
        finally:
            is_over.set()
        for one in races:
            one.result()


def _print(data):
    sys.stdout.write(json.dumps(data) + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    _print(pytikv.__version__)
    with racing(sys.argv[1], "old", _print):
        sys.stdin.read()
