"""Who may use the endpoint: secrets, signatures, tokens, certificates and access rules."""
