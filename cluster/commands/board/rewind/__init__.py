"""`tallyring board rewind`: reads two states of a board, and has the agent undo the difference."""
