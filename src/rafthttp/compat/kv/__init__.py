"""The first key-value service: its routes, its client, and the migration of its data."""
