"""Write the module that gives type checkers the fields and keys of tables, for `pytikv table types`."""
