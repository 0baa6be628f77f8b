"""Foreign keys: their declaration with `refs=`, and their enforcement in writes.

- A *reference* is a foreign key from some fields of a *child* table to the primary key of a *parent* table. Its *rule*
  is its `on_delete` action. A *link* is a reference as the catalog stores it (`schema.catalog.links`).
- An *orphan* is a child row whose parent row is missing.
- A *guard* is a key that belongs to a parent row and is only ever locked. A writer of a child locks one guard, chosen
  by its *slot* number, and a delete of the parent locks all of them, so the two conflict.
- A parent row has 8 guards. Under contention they are *spread* to 64, which a key called the *mark* records.
- A *call* is one `db.run` or table method, with all its retried attempts. `Pending` has the writes that a table method
  has computed, but not yet put into its transaction.
- A *cascade* applies `on_delete` to the children of deleted rows, and to their children in turn.

For `posts = Table("post", Post, key="id", index=["author"], refs={"author": Ref(users, on_delete="cascade")})`:

1. `declaration` validates `refs`, and `relations` connects the two `Table` objects.
2. `posts.insert(...)` runs the write `hook`. `parents` checks that the user exists, and locks one of its
guards (`guards`). Updates of the user and inserts of other posts do not conflict with that lock.
3. `users.delete(...)` runs `cascade`, which locks all guards of the user, finds the posts through the index on
`author`, and deletes them in the same transaction.
"""
