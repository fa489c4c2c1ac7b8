"""What a web server's worker does to find, start and use the member process of its host."""
