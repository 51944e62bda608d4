# Three to five nodes of the example application. Clients use https://store:7001.
# Create the cluster by hand, with `raftctl init`. Add no job for that command. If the volumes change, it would
# create an empty cluster.

# The names of the pods, such as raft-1.raft. The nodes need them before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: raft
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: raft
  ports:
    - name: peers
      port: 8001
---
apiVersion: v1
kind: Service
metadata:
  name: store
spec:
  selector:
    app: raft
  ports:
    - name: clients
      port: 7001
---
# Allows Kubernetes to stop one node at a time, for example to upgrade its machine.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raft
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: raft
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raft
spec:
  serviceName: raft
  replicas: 3
  # Node ids begin at 1.
  ordinals:
    start: 1
  # No pod is ready before `raftctl init`, which needs all three. Later, a node is ready only with a quorum.
  podManagementPolicy: Parallel
  # With `Parallel`, a rolling update can delete a pod while another one is down. It also ignores the disruption
  # budget. So delete each pod yourself, after `raftctl health` has succeeded.
  updateStrategy:
    type: OnDelete
    # An existing StatefulSet can have a default here. Kubernetes rejects `OnDelete` unless `apply` removes it.
    rollingUpdate: null
  selector:
    matchLabels:
      app: raft
  template:
    metadata:
      labels:
        app: raft
    spec:
      terminationGracePeriodSeconds: 45
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app: raft
      containers:
        - name: node
          image: raft-example
          # Kubernetes first evicts the pods that use more than they request. Raise the memory and the quota together.
          # 2.5Gi of this are for a full table of idempotency keys with their outputs, during a snapshot transfer.
          resources:
            requests: { cpu: 500m, memory: 3584Mi }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          # RAFT_BACKUP_TO and the variables AWS_*.
          envFrom:
            - secretRef: { name: raft-backups }
          env:
            - name: RAFT_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            # The first members, and this pod. A later pod listens on a wildcard, so it needs this entry to join.
            - name: RAFT_MEMBERS
              value: 1=raft-1.raft:8001,2=raft-2.raft:8001,3=raft-3.raft:8001,$(RAFT_NODE_ID)=raft-$(RAFT_NODE_ID).raft:8001
            # Further pods are spares, until `raftctl resize` records another number.
            - name: RAFT_VOTERS
              value: "3"
            - name: RAFT_IDEMPOTENCY_KEY_LIFETIME
              value: 1h
            - name: RAFT_HTTP_WORKERS
              value: auto
            - name: RAFT_CLIENT_ADDRESSES
              value: 1=raft-1.raft:7001,2=raft-2.raft:7001,3=raft-3.raft:7001,$(RAFT_NODE_ID)=raft-$(RAFT_NODE_ID).raft:7001
            - name: RAFT_PEER_ADDRESS
              value: 0.0.0.0:8001
            # Kubernetes sends SIGTERM while the service still routes to the pod, so keep serving for a while.
            - name: RAFT_DRAIN_PERIOD_MS
              value: "5000"
            # A quarter of the memory that the keys leave.
            - name: RAFT_QUOTA_BACKEND_BYTES
              value: "268435456"
            - name: RAFT_CERTS
              value: /certs/node-$(RAFT_NODE_ID)
          ports:
            - name: clients
              containerPort: 7001
            - name: peers
              containerPort: 8001
          # The port opens only after the node has recovered its state. This allows a day for that.
          startupProbe:
            httpGet: { path: /livez, port: clients, scheme: HTTPS }
            timeoutSeconds: 2
            periodSeconds: 5
            failureThreshold: 17280
          livenessProbe:
            httpGet: { path: /livez, port: clients, scheme: HTTPS }
            timeoutSeconds: 2
          readinessProbe:
            httpGet: { path: /readyz, port: clients, scheme: HTTPS }
            timeoutSeconds: 2
            periodSeconds: 5
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: node-1, mountPath: /certs/node-1, readOnly: true }
            - { name: node-2, mountPath: /certs/node-2, readOnly: true }
            - { name: node-3, mountPath: /certs/node-3, readOnly: true }
            - { name: node-4, mountPath: /certs/node-4, readOnly: true }
            - { name: node-5, mountPath: /certs/node-5, readOnly: true }
      # All pods share this template, so each one can read the keys of all nodes. `subPathExpr` could hide the
      # others, but such a mount never receives renewed certificates.
      volumes:
        - { name: node-1, secret: { secretName: raft-node-1 } }
        - { name: node-2, secret: { secretName: raft-node-2 } }
        - { name: node-3, secret: { secretName: raft-node-3 } }
        - { name: node-4, secret: { secretName: raft-node-4, optional: true } }
        - { name: node-5, secret: { secretName: raft-node-5, optional: true } }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
