"""Small helpers that all parts use. They concern Python itself, and know nothing of TiKV."""
