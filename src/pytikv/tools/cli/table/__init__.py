"""The commands of the group `table`, which `commands` joins."""
