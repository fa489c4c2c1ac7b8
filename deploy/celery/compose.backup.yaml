# Adds a backup at 03:00 UTC to compose.yaml. See docs/operate/backups.md.

services:
  backup:
    build:
      context: ../..
      dockerfile: deploy/kubernetes/Dockerfile
    # A start takes no backup, so that many deployments in one day displace no earlier night.
    command:
      - sh
      - -c
      - |
        day=86400
        hour=3
        while sleep $$((day - ($$(date +%s) - hour * 3600) % day)); do
            timeout 2h sh /backup.sh || echo "The nightly backup has failed" >&2
        done
    init: true
    restart: unless-stopped
    environment:
      BACKUPS: /backups
      KEEP: ${BACKUP_KEEP:-7}
      HOME: /tmp
      RAFTHTTP_URL: rafthttp://member:8101
      RAFTHTTP_SECRET_FILE: /run/secrets/secret
    secrets: [secret]
    volumes:
      - ../helm/files/backup.sh:/backup.sh:ro
      # A directory of the host, because `docker compose down --volumes` would delete a volume.
      - type: bind
        source: ${BACKUP_DIR:?name the directory for the backups}
        target: /backups
    healthcheck:  # there is a backup of the last 26 hours
      test: [CMD-SHELL, "find $$BACKUPS -name '*Z.tar.gz' -mmin -1560 | grep -q ."]
      interval: 1m
    depends_on:
      member: {condition: service_healthy}
