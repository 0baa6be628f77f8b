"""The public functions. Each gathers facts from the folder and database, lets `plan` decide, and carries that out."""
