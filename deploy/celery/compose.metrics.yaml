# Adds tokens for the metrics and the dashboard to compose.yaml, and a port on this host's loopback.
# It is a file of its own, because Compose cannot start a service whose secret is missing.

services:
  member:
    environment:
      RAFTHTTP_TOKEN_FILE: /run/secrets/tokens
    secrets: [tokens]
    ports: ["127.0.0.1:${METRICS_PORT:-8101}:8101"]

secrets:
  tokens: {file: "${SECRETS_DIR:?name the directory of the secret and the key}/tokens"}
