"""What keys held before, and the undo of mistakes: a layer on the files of a continuous backup.

`past` reads a backup from one mark backwards, through `selection`, which picks the wanted keys out
of its files. On that, `changes` builds `kvstore history`, and `undo` builds `kvstore undo`.
`present` waits until a running backup has the latest writes.
"""
