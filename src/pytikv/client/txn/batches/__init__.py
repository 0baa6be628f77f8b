"""Writes that pytikv divides into many transactions: the batch writer, and the size limit for each transaction."""
