"""The change feed of a store: what TiKV's service cdcpb.ChangeData sends.

The feed differs from TiKV's in these cases:

* API v1: works. TiKV: loses changes or crashes.
* the memory quota is full: only the slowest watchers are congested. TiKV: any watcher can be.
* a large commit: messages of about 6 MB. TiKV: one message of any size.
* the first resolved timestamp: usually right after INITIALIZED. TiKV: at the next interval.
* old values of a watcher that is behind: missing if garbage collection or a range delete has removed them. TiKV:
  usually read at the write.
* a feed of raw data (API v2): refused with `compatibility`. TiKV: served.
* the request `NotifyTxnStatus`: the stream ends with INVALID_ARGUMENT. TiKV: the process ends.
"""
