"""Turns: transactions that conflict over a row or a range wait for each other before they begin again.

    needs        which turns a transaction needs, by what it has read and written. Pure
    queues       the queues of one client, in the order of arrival
    commits      the running commits, of which the first in a crowd gets the turn
    store_locks  the locks that extend a turn to other clients
    place        one call in these queues: when it stops, waits and leaves

Turns are only advice. Each attempt is an ordinary transaction, so a lost turn costs a conflict and nothing else.
`docs/decisions/0020` has the reasons.
"""
