# docs/deploy/kubernetes.md explains these values, and docs/deploy/kubernetes.md has the steps.

# Required. It needs `rafthttp` and `python3` in its PATH.
image: ""
imagePullSecrets: []

members: 3
# The members spread over at least this many machines. Others stay pending.
machines: 3

# It must serve /raft on port 8101.
command: [rafthttp, member, --listen, "0.0.0.0:8101"]
env: []
envFrom: []

# A Secret with the keys `secret` and `tokens`. By default it is named like the StatefulSet.
existingSecret: ""
# A Secret with the keys `tls.crt`, `tls.key` and `ca.crt`. Without it, nothing is encrypted.
tlsSecret: ""

storage:
  size: 10Gi
  className: ""
memory: 1Gi
cpu: 250m
# A member reads its whole state before it answers, and is restarted if that takes longer.
startupSeconds: 600
# 3 s for preStop, 30 s for a web server's open requests, and the rest for the member.
terminationGracePeriodSeconds: 50

fullnameOverride: ""
podAnnotations: {}
# For the pods of hooks and backups, for example to keep a sidecar out of them.
jobAnnotations: {}
nodeSelector: {}
tolerations: []

# Give these two with --set, for one upgrade.
# Lets it stop a member that the quorum needs, as each restart with one or two members does,
# and turning TLS on or off.
allowDowntime: false
# Runs the pods with their volumes but without members, for a restore or a recovery.
maintenance: false

networkPolicy:
  enabled: false
  # Further peers that may connect, as in a NetworkPolicy's `from`.
  from: []

serviceMonitor:
  enabled: false
  # A Secret whose key `token` has one of the tokens. By default it is NAME-metrics.
  tokenSecret: ""
  path: /metrics
  interval: 5s
  labels: {}

backup:
  enabled: false
  schedule: "0 3 * * *"
  keep: 7
  storage:
    size: 10Gi
    className: ""

worker:
  enabled: false
  # By default that of the members.
  image: ""
  # The application needs the setting broker_transport.
  command: [celery, --app, tasks, worker, --loglevel, INFO, --concurrency, "2"]
  replicas: 1
  env: []
  envFrom: []
  # A Secret with the key `client.key`. By default it is NAME-client.
  keySecret: ""
  memory: 1Gi
  cpu: 100m
  # Keep this above your longest task, and above the five minutes that a task may wait for the cluster.
  terminationGracePeriodSeconds: 330
