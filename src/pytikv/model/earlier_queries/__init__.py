"""`query`, `count`, `page` and the other calls from before `select`. They turn their keywords into a `Query`."""
