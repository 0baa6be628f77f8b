"""All code that inspects the user's program or the private parts of a library.

Such code depends on the versions of Python and of that library, and it can misjudge a program. It is kept here, so that
a new version means reading one folder. Do not add to it: decide by what is declared, stored or has happened.

These modules know nothing of clients or tables, and `.importlinter` lists who may use them. This file imports nothing,
so that a program loads only the modules that it needs.
"""
