"""The change feed of a store: what TiKV's service cdcpb.ChangeData sends."""
