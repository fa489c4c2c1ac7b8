# Three members without an application, for the cache, locks, queues and broadcasts.
# For your own application, change `image` and `command`.
# See ../kubernetes/README.md.
# A test checks that this is what ../helm renders.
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
      # 3 s for preStop, 30 s for a web server's open requests, and the rest for the member.
      terminationGracePeriodSeconds: 50
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          # While a machine is drained, its member waits, and does not move in with another.
          minDomains: 3  # delete this line if you have fewer machines
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: rafthttp}
      containers:
        - name: member
          image: registry.example.com/rafthttp:1
          command: [rafthttp, member, --listen, "0.0.0.0:8101"]
          ports:
            - {name: http, containerPort: 8101}
          env:
            - name: RAFTHTTP_ID
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: RAFTHTTP_ADDRESS
              value: $(RAFTHTTP_ID).rafthttp-members:8101
            - name: RAFTHTTP_MEMBERS
              value: rafthttp-0.rafthttp-members:8101,rafthttp-1.rafthttp-members:8101,rafthttp-2.rafthttp-members:8101
            - {name: RAFTHTTP_DATA_DIR, value: /data/raft}
            - {name: RAFTHTTP_SECRET_FILE, value: /secrets/secret}
            - {name: RAFTHTTP_TOKEN_FILE, value: /secrets/tokens}
            - {name: HOME, value: /tmp}  # the image is read-only
            - {name: RAFTHTTP_DUAL_STACK, value: "1"}
            - {name: RAFTHTTP_URL, value: "http://localhost:8101"}  # for `kubectl exec`, over IPv4 or IPv6
          # A member reads its whole state before it answers. This allows ten minutes.
          startupProbe:
            httpGet: {path: /raft/healthz, port: http}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /raft/healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /raft/readyz, port: http}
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
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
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
    - {name: http, port: 8101, targetPort: http}
---
# For clients: any member that is ready.
apiVersion: v1
kind: Service
metadata:
  name: rafthttp
spec:
  selector: {app: rafthttp}
  ports:
    - {name: http, port: 8101, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rafthttp
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: rafthttp}
