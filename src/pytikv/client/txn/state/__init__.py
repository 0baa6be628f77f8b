"""The state of an open transaction: its life cycle, buffer, savepoints and conditions, and the tasks that share it."""
