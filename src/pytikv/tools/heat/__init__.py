"""`pytikv heat`: which keys are written and read, over time, with the names of keyspaces, tables and indexes.

| module | job |
|---|---|
| `recording` | takes samples from PD's HTTP API, and finds their tables; the only module that knows the clock |
| `atlas` | the key ranges of a table; the name of any range |
| `history` | the samples in bounded memory, without the figures that PD only repeats |
| `hottest` | the hottest ranges, and what helps |
| `picture`, `terminal`, `page` | rows and cells; their two renderings |

Traffic is never divided among keys by a guess. A figure always belongs to a range in which all of it was measured.
"""
