"""`Table.watch`: a stream of the committed changes of a table, as records of its class.

- The *feed* is the client's watch of a key range (`client.watch`). It delivers one change for each written key.
- A row has a *main value* at its *row key*, and one more value under a separate key for each *field group*.
- A `RecordChange` is one transaction's write of one row. It is *whole* once all old and new values are known.

If a transaction updates a user whose `photo` is in a field group, and leaves the photo unchanged:

1. The feed delivers the old and the new main value, and `records` creates a `RecordChange` for them.
2. `records` checks that the class still fits the table, and reads the photo from snapshots before and at the commit.
3. `changes` decodes `record` and `old_record` when the application first uses them.
"""
