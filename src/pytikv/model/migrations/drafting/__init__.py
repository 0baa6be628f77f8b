"""How `make` finds the steps between the files and the classes, and writes them down. No I/O."""
