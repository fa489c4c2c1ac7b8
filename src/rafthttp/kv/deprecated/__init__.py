"""The methods and routes that only the first key-value service had."""
