"""Simulate dozens of tasks on one client, so that their calls share requests.

The *busy client* runs the tasks. The other clients are *competitors*: they use the same keys in ordinary transactions,
hold locks and abandon them. Each call has a number, and the value that it writes contains that number as a *token*,
such as `@17@`. So every request, version and read shows the calls that it belongs to.

Keys are *hot* (everybody writes them), *constant* (written once, before the clients start) or *fresh* (used by one
call). A *calm* run has competitors, but no faults. There, calls on constant and fresh keys must succeed quickly,
whatever happens to the calls that they share a request with.

* `options`: what a seed determines;
* `callers`: the tasks, with their deadlines and cancellations, and the rules for the end of a single call;
* `requests`: what the stores receive from the busy client, and the faults that are aimed at these requests;
* `raw_calls` and `one_line_calls`: the two workloads; `versions`: the judge of the second one;
* `runs`: the runs, on one server or on a cluster.
"""
