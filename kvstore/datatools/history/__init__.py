"""What keys held before, and the undo of mistakes: a layer on the files of a continuous backup.

`past` reads a backup from one mark backwards, through `selection`, which picks the wanted keys out
of its files. `present` waits until a running backup has the latest writes. `differences` compares
two marks, and defines what counts as a change.

On these, `changes` builds `kvstore history`, and `undo` builds `kvstore undo`. For an undo,
`window` turns times into marks, `nearby` finds the changes around them, `later_writes` finds the
conflicts, and `special_keys` recognizes the keys that cannot simply be put back.

History is a layer on the files of the continuous backup, which already has times, exact cuts and
retention. Versions inside the nodes would make bulk deletes and full disks worse, and partitions do
not know the time of day.
"""
