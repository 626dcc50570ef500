"""Test support for programs that use Tallyring; see docs/guides/testing.md."""
