"""Examine a cluster and this process: report problems with the evidence for them, and what to do.

    evidence   the data for each check, as plain values
    site       the connections to the examined target
    scope      what the user expects of it: tables, backups, the life time of versions
    gather     collects evidence from PD, the stores and this process
    data       collects evidence from the data: locks, sizes of values
    tls        collects the servers' certificates
    tables     collects evidence about indexes, references and expired rows
    runs       collects evidence about garbage collection, followers, jobs and restores
    backups    collects evidence about the backups in a folder
    judges     turns evidence into findings, without I/O
    duties     does the same for the duties that can be forgotten, which `maintain` watches too
    findings   the findings and the report
    examine    the list of checks, run one after the other with a deadline each

If a check is not possible, for example because a store is down, the report says why, and the other checks continue.
Nothing is written to the cluster, and only a limited part of the data is read.
"""
