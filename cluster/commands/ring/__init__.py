"""`tallyring ring` and its subcommands."""
