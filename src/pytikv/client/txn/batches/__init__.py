"""Work that pytikv divides into many transactions: the batch writer for records, and the size of a step."""
