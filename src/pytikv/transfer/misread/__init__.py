"""Find the cells of a sheet that python-calamine misreads, and what they hold. Each format has a module."""
