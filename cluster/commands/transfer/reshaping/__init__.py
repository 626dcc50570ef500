"""Turns files, as people save them, into the plain rows that an import sends.

Start reading at `step.py`. It reads every file into a temporary database (`stage.py`), so that
memory does not grow with the files, and then changes the rows in this order:

1. `layouts.py` gives each record one member, score and time, and `rows.py` validates it.
   `times.py` and `dates.py` decide when it counts.
2. `totals.py` removes rows that hold the sum of others.
3. `overlaps.py` lets a later file replace the rows of an earlier one.
4. `running_totals.py` replaces running totals with their differences.
5. `busy_members.py` adds up the rows of members that have more times than an import accepts.

A command that an earlier release accepted must send the same rows, or be rejected, because the
agents recognize a repeated import by its rows' times and scores. So a recognized shape is never
converted without its option.

Where a file has several readings, it is rejected with the options that select each of them.
"""
