"""The commands `backup`, `verify`, `backups`, `restore` and `copy`."""
