"""Turns: transactions that conflict over a row or a range wait for each other before they begin again.

    footprint    where an attempt could conflict, by what it has read and written
    needs        which of these turns the next attempt needs. Pure
    tickets      a call's entry in the queues, and the tables of these entries
    queues       the queues of one client
    commits      the running commits, of which the first in a crowd gets the turn
    store_locks  the locks that extend a turn to other clients
    losses       where a call has lost, and whether it is starving. Pure
    fences       the locks on rows, against writers that take no turns
    waiting      how one call gets its turns and their locks, and gives them back
    place        what one call does about turns: when it stops, queues and does without them

Turns are only advice. Each attempt is an ordinary transaction, so a lost turn costs a conflict and nothing else.
`docs/decisions/0020` has the reasons.
"""
