# The volume of the first member, and a pod with it, for `rafthttp restore` or `rafthttp recover`.
# Apply this only while that member is stopped: see README.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-rafthttp-0
  labels: {app: rafthttp}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: v1
kind: Pod
metadata:
  name: rafthttp-restore
spec:
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    fsGroup: 10001
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: restore
      image: registry.example.com/rafthttp:1
      command: [sleep, infinity]
      env:
        - {name: RAFTHTTP_ID, value: rafthttp-0}
        - name: RAFTHTTP_ADDRESS
          value: $(RAFTHTTP_ID).rafthttp-members:8101
        - name: RAFTHTTP_MEMBERS
          value: rafthttp-0.rafthttp-members:8101,rafthttp-1.rafthttp-members:8101,rafthttp-2.rafthttp-members:8101
        - {name: RAFTHTTP_DATA_DIR, value: /data/raft}
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-rafthttp-0}
