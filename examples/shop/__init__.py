"""A small shop on FastAPI and pytikv."""
