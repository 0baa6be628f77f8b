"""Small helpers that all parts use. They concern Python itself and earlier releases, and know nothing of TiKV."""
