"""Examine a cluster and this process: report problems with the evidence for them, and what to do.

    evidence   the data for each check, as plain values
    site       the connections to the examined target
    gather     collects evidence from PD, the stores and this process
    data       collects evidence from the data: locks, sizes of values
    tls        collects the servers' certificates
    judges     turns evidence into findings, without I/O
    findings   the findings and the report
    examine    the list of checks, run one after the other with a deadline each

If a check is not possible, for example because a store is down, the report says why, and the other checks continue.
Nothing is written to the cluster, and only a limited part of the data is read.
"""
