"""Transactions and snapshots: buffered writes, reads at a timestamp, the commit protocols and lock resolution.

* A *store* is one TiKV node, or the embedded store. A *backend* sends requests to the stores and to PD.
* A *user key* is a key as the application gives it. A *wire key* also has the prefix of its keyspace.
* A *pair* is a key with its value. The *buffer* holds a transaction's writes until its commit.
* A *call* (`Call`) carries the deadline and the backoff state of one operation through all its requests.
* A transaction reads at its `start_ts`. Its *id* is the start_ts in its locks, which is usually the same timestamp.
* The *primary* is the key whose lock or commit record decides the outcome of the whole transaction.
* The *prewrite* locks the written keys and stores their values. The *commit point* makes the commit final.
* An *attempt* is one of the transactions in which `run` calls a function. `retries` decides when the next one begins.
* The *token* (`state.lifecycle`) lets one operation of a transaction run at a time.
* A *view* of a client has other options and the same connections. An *observed* client records its calls.

For example, a serializable transaction reads one key and writes another:

    async with db.begin() as txn:
        await txn.put(b"copy", await txn.get(b"original"))

1. `client` creates the `transaction`, which gets its start_ts from the `backend`.
2. `operations.reads` does not find the key in the buffer, so `reads.snapshot_reader` asks a store. If the key is
   locked, `locks.resolver` finds the outcome of the lock's transaction. `serializable.read_log` records the read.
3. `operations.writes` puts the pair into `state.buffer`. Nothing is sent.
4. At the end of the block, `writes.coordinator` plans the commit, and `writes.committer` prewrites the new key.
5. `serializable.check` reads the original again at the commit timestamp. It is unchanged, so the primary is committed.

`blocking` has the generated blocking versions of the public classes, and `for_tables` the interface for `pytikv.model`.
"""
