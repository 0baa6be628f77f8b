"""Reading and writing the files of a backup."""
