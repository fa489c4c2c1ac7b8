# One member without an application, a Celery worker and beat. Replace `tasks` by your application.
# The application needs the setting broker_transport.
# See docs/deploy/compose.md.
# Set COMPOSE_PROJECT_NAME before the first start: the volume is named after it.

x-application: &application
  image: ${APP_IMAGE:?name the image of your application}
  user: "10001"  # the owner of client.key
  init: true
  restart: unless-stopped
  environment:
    CELERY_BROKER_URL: rafthttp://member:8101
    CELERY_RESULT_BACKEND: rafthttp://member:8101
    RAFTHTTP_CLIENT_KEY_FILE: /run/secrets/client.key
    RAFTHTTP_READS_DIR: /reads
    HOME: ${APP_HOME:-/tmp}  # a user that the image does not know would get /, which it cannot write
  secrets: [client.key]
  volumes: ["reads:/reads:ro"]  # for local reads of the cache; only the member may write there
  # Compose also stops these services before the member, which must record the ends of the last tasks.
  depends_on:
    member: {condition: service_healthy}

services:
  member:
    build:
      context: ../..
      dockerfile: deploy/kubernetes/Dockerfile
    command: [rafthttp, member, --listen, "0.0.0.0:8101"]
    restart: unless-stopped
    environment:
      RAFTHTTP_ADDRESS: member:8101
      RAFTHTTP_MEMBERS: member:8101
      RAFTHTTP_DATA_DIR: /data/raft
      RAFTHTTP_READS_DIR: /reads
      RAFTHTTP_SECRET_FILE: /run/secrets/secret
    secrets: [secret]
    volumes: ["data:/data", "reads:/reads"]
    healthcheck:
      test: [CMD, python, -c, "from urllib.request import urlopen; urlopen('http://127.0.0.1:8101/raft/readyz')"]
      interval: 5s
      timeout: 5s
      start_period: 10m  # a member reads its whole state before it is ready
    stop_grace_period: 30s

  worker:
    <<: *application
    command: [celery, --app, tasks, worker, --loglevel, INFO]
    # Keep this above your longest task, and above the five minutes that a task may wait for the cluster.
    stop_grace_period: 330s

  beat:
    <<: *application
    command: [celery, --app, tasks, beat, --scheduler, "rafthttp.contrib.celery:Scheduler", --loglevel, INFO]
    stop_grace_period: 30s

volumes:
  data: {}
  reads: {}

secrets:
  secret: {file: "${SECRETS_DIR:?name the directory of the secret and the key}/secret"}
  client.key: {file: "${SECRETS_DIR:?name the directory of the secret and the key}/client.key"}
