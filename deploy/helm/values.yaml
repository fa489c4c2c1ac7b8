# docs/deploy/kubernetes.md has the steps. NAME is the name of the StatefulSet.
# The chart refuses an unknown value, and one of the wrong type. Put numbers in `command` and `env`
# in quotes.

# Required. It needs `rafthttp` and `python3` in its PATH.
image: ""
# For all pods.
imagePullSecrets: []

# The chart derives RAFTHTTP_MEMBERS from this number.
members: 3
# While fewer machines are available, each takes only one member, and the others stay pending.
# Otherwise the members spread evenly.
machines: 3

# It must serve /raft on port 8101. Kubernetes replaces $(VARIABLE) in it.
command: [rafthttp, member, --listen, "0.0.0.0:8101"]
# Further variables, as in a container. Of the chart's own, `env` may replace HOME,
# RAFTHTTP_DUAL_STACK and RAFTHTTP_URL.
env: []
envFrom: []

# A Secret with the keys `secret` and `tokens`. By default it is NAME.
existingSecret: ""
# A Secret with the keys `tls.crt`, `tls.key` and `ca.crt`. Without it, nothing is encrypted.
# Pods have the files in /tls. The probes then run `python3` in the container, because a kubelet
# has no certificate.
tlsSecret: ""

# Each member's volume, by default of the default class. Neither value can change later.
storage:
  size: 10Gi
  className: ""
# Each member's request and limit.
memory: 1Gi
# Each member's request. There is no limit, because a throttled leader misses its heartbeats.
cpu: 250m
# A member reads its whole state before it answers, and is restarted if that takes longer.
startupSeconds: 600
# 3 s for preStop, 30 s for a web server's open requests, and the rest for the member.
terminationGracePeriodSeconds: 50

# Replaces NAME, which may have 45 characters.
fullnameOverride: ""
# For the members' pods.
podAnnotations: {}
# For the pods of hooks and backups. Use it to keep out a sidecar, with which a job never ends.
jobAnnotations: {}
# These two are for all pods.
nodeSelector: {}
tolerations: []

# Give these two with --set, for one upgrade.
# Lets it stop a member that the quorum needs: to restart one or two members, to grow from one,
# to turn TLS on or off, or to begin a maintenance while the cluster serves.
allowDowntime: false
# Runs the pods with their volumes but without members, for a restore or a recovery.
# It also stops the workers and the backups.
maintenance: false

networkPolicy:
  # Admits only the members, and pods of the namespace with the label `NAME-client: "true"`.
  enabled: false
  # Further peers that may connect, as in a NetworkPolicy's `from`.
  from: []

serviceMonitor:
  # Lets the Prometheus Operator scrape every member, as the job NAMESPACE/NAME.
  enabled: false
  # A Secret whose key `token` has one of the tokens. By default it is NAME-metrics.
  tokenSecret: ""
  # Your own application chooses the path of its metrics.
  path: /metrics
  interval: 5s
  # Your Prometheus may select monitors by a label.
  labels: {}

backup:
  enabled: false
  # In UTC.
  schedule: "0 3 * * *"
  # How many backups of each cluster id stay.
  keep: 7
  # Their volume. It needs room for one more than `keep`.
  storage:
    size: 10Gi
    className: ""

# Celery workers.
worker:
  enabled: false
  # By default that of the members.
  image: ""
  # The application needs the setting broker_transport.
  command: [celery, --app, tasks, worker, --loglevel, INFO, --concurrency, "2"]
  replicas: 1
  # `env` may replace HOME, CELERY_BROKER_URL and CELERY_RESULT_BACKEND.
  env: []
  envFrom: []
  # A Secret with the key `client.key`. By default it is NAME-client.
  # A worker never gets the members' secret.
  keySecret: ""
  # As for the members.
  memory: 1Gi
  cpu: 100m
  # Keep this above your longest task, and above the five minutes that a task may wait for the cluster.
  terminationGracePeriodSeconds: 330
