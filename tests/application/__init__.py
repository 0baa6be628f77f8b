"""A simulation of whole applications: `make sim ARGS="--kind app"`. `README.md` beside this file says what it checks.

truth/       tables and queries in plain Python, and the replay of a history. It imports nothing of pytikv
workload/    draws tables, releases, calls and jobs. A call is Python source, with a function for its true answer
limits       the inner limits of pytikv that a seed makes tiny
program      the record classes and the other names that the drawn source uses
nested       the nested records that some classes have
client       runs calls in transactions, and records the history
interruptions  interrupts and continues jobs and commands
witness      finds the transactions of calls that do not show them, such as jobs
repository   the programs and the migration files of each release
fleet        the replicas and commands that run
deployments  the operator, who builds indexes, adopts tables, applies, rolls out, rolls back and finishes
application  the steps of one seed: first rows, clients, verdict
runs         runs these steps in virtual time with faults, or against a URL
direct       the store of the focused kinds (`workload/focus`), which needs no network
restores     runs the releases on embedded stores, with backups and restores
query_*      the kind `queries`, in which one client compares each answer with the truth at once
"""
