"""The methods of AsyncClient, one module per job. Each class needs only BaseClient."""
