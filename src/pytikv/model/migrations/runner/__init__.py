"""Run the steps of a folder in a store: read its `state`, decide by `planning`, and let `loop` do the first tasks."""
