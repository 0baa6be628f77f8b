"""The sources of a load: files, folders, data frames and iterables."""
