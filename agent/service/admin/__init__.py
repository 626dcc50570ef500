"""Actions for operators: ring status and membership, audits, rebuilds and repairs."""
