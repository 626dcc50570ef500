"""An agent's durable storage: a journal and SQLite, with one writer and snapshot readers."""
