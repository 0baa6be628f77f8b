"""The parts of `every_feature.py`.

An *input* is a kind of rows, such as wide ones (`inputs`). A *case* uses one feature on such rows, through the library
(`calls`) or the command line (`commands`). Its *floor* does the same reads and writes in the plainest way (`floors`).
"""
