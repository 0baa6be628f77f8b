"""The replicas of many regions in one store. They apply the entries that Raft has committed to the engine.

* A store removes no garbage while it installs a snapshot, because it would see only some versions of a key.
* A store remembers each removed replica, so that late messages do not create it again.
* A store uses the new address of another store only after that store has reported to the running PD. Raft messages do
  not name their cluster, and an address from PD's disk may now belong to a copy of the cluster.
* A store that cannot write to its disk, or that PD has removed, ends with exit code 1.
"""
