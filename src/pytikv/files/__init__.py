"""Import and export rows: file readers, key templates, loader and dumper. The command line is in `tools.cli`."""
