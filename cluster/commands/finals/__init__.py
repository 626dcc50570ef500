"""Commands that show, verify, approve and certify final standings."""
