# Three pods, in each of which nginx ends TLS and passes on to gunicorn. A further container runs the
# tasks. Change `image` and `command` of member and worker. See ../kubernetes/README.md.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rafthttp
spec:
  replicas: 3  # as many as RAFTHTTP_MEMBERS has
  serviceName: rafthttp-members
  # No member is ready without the others, so they must not be started one after the other.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update deletes a pod even while another is down. Use ../kubernetes/restart.sh.
  updateStrategy: {type: OnDelete, rollingUpdate: null}  # null clears that of an earlier manifest
  selector:
    matchLabels: {app: rafthttp}
  template:
    metadata:
      labels: {app: rafthttp}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The containers stop in turn, within this one period: 15 s for the worker and 50 s for the
      # member with gunicorn. RAFTHTTP_TASK_STOP_TIMEOUT extends each of the two.
      terminationGracePeriodSeconds: 125
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
        sysctls:
          - {name: net.ipv4.ip_unprivileged_port_start, value: "443"}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          # While a machine is drained, its member waits, and does not move in with another.
          minDomains: 3  # delete this line if you have fewer machines
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: rafthttp}
      initContainers:
        - name: nginx
          restartPolicy: Always  # a sidecar: it starts before gunicorn, and stops after it
          image: nginxinc/nginx-unprivileged:stable
          ports:
            - {name: https, containerPort: 443}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: nginx, mountPath: /etc/nginx/conf.d, readOnly: true}
            - {name: tls, mountPath: /etc/nginx/tls, readOnly: true}
            - {name: run, mountPath: /run/rafthttp}
            - {name: nginx-tmp, mountPath: /tmp}
        - name: member
          restartPolicy: Always  # it stops after the worker, whose last tasks it must record
          image: registry.example.com/theatre:1
          command: [rafthttp, member, "theatre.raft:node", --,
            gunicorn, theatre.wsgi, --workers, "4", --threads, "4", --bind, "unix:/run/rafthttp/gunicorn.sock"]
          env: &variables
            - name: RAFTHTTP_ID
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: RAFTHTTP_ADDRESS
              value: https://$(RAFTHTTP_ID).rafthttp-members:443
            - name: RAFTHTTP_MEMBERS
              value: rafthttp-0.rafthttp-members:443,rafthttp-1.rafthttp-members:443,rafthttp-2.rafthttp-members:443
            - {name: RAFTHTTP_DATA_DIR, value: /data/raft}
            - {name: HOME, value: /tmp}  # the image is read-only
            - {name: RAFTHTTP_SECRET_FILE, value: /secrets/secret}
            - {name: RAFTHTTP_URL, value: $(RAFTHTTP_ADDRESS)}  # for `kubectl exec`
            - {name: RAFTHTTP_TLS_CA, value: /authority/ca.crt}
            - {name: RAFTHTTP_RUN_TASKS, value: "0"}  # `rafthttp worker` ignores it
            - {name: RAFTHTTP_TASK_STOP_TIMEOUT, value: "30"}
            - {name: XDG_RUNTIME_DIR, value: /run/rafthttp}  # for gunicorn's control socket
          # gunicorn starts once the member has read its whole state. This allows ten minutes.
          startupProbe:
            httpGet: {path: /raft/healthz, port: 443, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /raft/healthz, port: 443, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /raft/readyz, port: 443, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            preStop:
              sleep: {seconds: 3}  # until the Service sends no more requests
          # No limit for the processor: a throttled leader misses its heartbeats.
          resources:
            requests: {cpu: 250m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: &mounts
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: authority, mountPath: /authority, readOnly: true}
            - {name: run, mountPath: /run/rafthttp}
            - {name: tmp, mountPath: /tmp}
      containers:
        - name: worker
          image: registry.example.com/theatre:1
          # Keep this below the memory limit. A greedy task then gets a MemoryError, where Kubernetes
          # would kill the container, and take the whole pod out of service. The limit also counts
          # the stack of each thread, usually 8 MiB, so it bounds the synchronous tasks that run at once.
          command: [prlimit, --data=900000000, rafthttp, worker, "theatre.raft:node"]
          env: *variables
          resources:
            requests: {cpu: 100m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: *mounts  # the member's socket is in /data/raft
      volumes:
        - name: nginx
          configMap: {name: rafthttp-nginx}
        - name: tls
          secret: {secretName: rafthttp-tls, defaultMode: 0440}
        - name: authority  # without nginx's key
          secret:
            secretName: rafthttp-tls
            items: [{key: ca.crt, path: ca.crt}]
        - name: run
          emptyDir: {}
        - name: nginx-tmp
          emptyDir: {}
        - name: secrets
          secret: {secretName: rafthttp, defaultMode: 0440}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
# Gives each member a DNS name. Members need these names to become ready.
apiVersion: v1
kind: Service
metadata:
  name: rafthttp-members
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: rafthttp}
  ports:
    - {name: https, port: 443}
---
# For clients: any member that is ready.
apiVersion: v1
kind: Service
metadata:
  name: rafthttp
spec:
  selector: {app: rafthttp}
  ports:
    - {name: https, port: 443}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rafthttp
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: rafthttp}
