"""Run the steps of a folder in a database. The package `migrations` defines the general terms.

- A *task* is a step, or work that the runner adds, such as marking a migration as applied. A *plan* is the ordered list
  of tasks that a command still has to do.
- A *folder* is the sequence of migrations. A *command* is `apply`, `apply --stopped` or `finish`.
- A parameter or attribute called `file` is the index of a migration in the folder, from 0. `place` locates a table.
- The database stores a *record* of progress for each table, and one for the folder. A record's *position* lists the
  migrations that have begun, and counts those that are applied and finished.
- The *state* is these records and the stored schemas, read from one snapshot.
- An *early step* is a step of `after` that `apply` runs, because no old release uses what it changes.
- A failed or interrupted step is *withdrawn*: its table gets the previous schema back.
- A *conversion* is a data migration that computes new values from old ones, which a later step drops.
- A *schema lease* is the time for which a process may use its cached schema. Waiting for it to end ensures that all
  processes see a change.
- A *catalog row* holds a table's key layout, and the states of its indexes and references.
- A migration is *applied* when `apply` has completed it, and *finished* when `finish` has. Here, a task is *pending*
  until it is done or skipped. A step's *key* identifies it in the records. A *drop* removes a field or a table.
- A *stopped run* (`apply --stopped`) keeps a record of its own in each table, and *checksums* of the rows that it has
  converted. After an interruption, they show whether the application has written these rows since.
- A *squash* replaces the first migrations of a folder by one. A *merge* joins two branches of migrations, so a database
  may have applied them in another order than the folder's.
- A *declared* table is a `Table` of the application in this process. A *description* is what a table without migrations
  stores about its class.
- A *rule* is a type, check, unique index or reference that rows must satisfy. A schema *announces* the steps that wait
  for `finish`, so that the new release may already declare their changes.
- To *adopt* a table is to give migrations to one that exists without them. A later step *cancels* an earlier one that
  it makes needless, and a database then skips the earlier step.
- A *link* is a reference as the catalog stores it. An *owned* table is one that migrations have created or adopted.

For example, `apply` runs `before = [AddIndex("user", "email")]`:

1. `calls` starts the `loop`, and `store` reads the `state`.
2. `planning` returns the `tasks`. It first lets `history`, `dependence` and `destructive_steps` refuse unsafe plans.
3. The loop takes the folder's `lock`. `effects` computes the state in which the step is running, and `store` commits
it, unless another runner has changed the state.
4. After the schema leases have ended, `work` builds the index. A second commit marks the step as done.

After a crash, the next call reads the state and plans the remaining tasks in the same way.
"""
