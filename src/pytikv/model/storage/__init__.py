"""Where a table's rows and index entries are stored, what their keys and values mean, and how calls reach them."""
