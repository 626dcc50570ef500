"""Computes the statement of losses: what a change of a board destroys or hides.

The statement compares the board before and after the change, and does not depend on the request
that makes it. The API returns it, and the CLI and the console only display its messages.

1. inventory.py reads which windows the shards store.
2. access.py decides how a window's scores can be read under one state of the board.
3. windows.py lists the windows whose scores or final standings become less accessible, and
   options.py the losses that belong to no window, such as a league's tiers.

Start with assessment.py, which runs these steps. statement.py has the types of the response.
guard.py rejects a complete definition that has losses, and a change whose preview is outdated.
"""
