"""What a client keeps for each feature between its calls."""
