"""Isolation `serializable`: logs what a transaction reads, and checks at the commit that it would read the same.

* The *read log* has the keys and ranges that the transaction read from the stores, with what it saw there (`Seen`).
* A *read range* is a scanned range with its pairs. Its *own keys* were taken from the transaction's writes instead.
* A *digest* is a hash that replaces a value or the pairs of a range, to save memory.
* A *value part* is a function that extracts what a read used of a value, such as some fields of a row.
* The *check* repeats the reads at the commit timestamp. A read *holds* if it gives the same result there.
* A key is *guarded* if a lock of the transaction proves that it is unchanged, so that it needs no check.
* A *read batch* has the reads that the check repeats concurrently.

For example, a transaction counts the keys of `seat/`, inserts one, and commits:

1. `logged_scan` adds each page of the scan to the `read_log`.
2. At the commit, the log merges the pages into `read_ranges`, and `decisions` divides them into read batches.
3. After the prewrite, `check` scans the range again at the commit timestamp, ignoring the transaction's own locks.
4. Another transaction has inserted a seat meanwhile, so the commit raises a ReadConflict from `conflicts`.
5. `range_lock_keys` derives a key from the range, on which the retries of such transactions queue.
"""
