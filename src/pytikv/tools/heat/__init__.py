"""`pytikv heat`: which keys are written and read, over time, with the names of keyspaces, tables and indexes.

| module | job |
|---|---|
| `recording` | takes samples until the end; the only module that knows the clock |
| `sampling`, `repeats` | read regions and buckets from PD's HTTP API; recognize outdated figures |
| `naming` | finds the tables of the keyspaces that have traffic |
| `parts`, `atlas` | the key ranges of a table; the name of any range |
| `spans`, `history` | the samples in bounded memory |
| `hottest` | the hottest ranges, and what helps |
| `picture`, `terminal`, `page` | rows and cells; their two renderings |

Traffic is never divided among keys by a guess. A figure always belongs to a range in which all of it was measured.
"""
