"""What tables, watches, backups and followers need of transactions beyond the public methods."""
