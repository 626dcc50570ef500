"""`tallyring board` and its subcommands."""
