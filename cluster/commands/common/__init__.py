"""What commands of several sections share: the HTTP client, terminal output, options and files."""
