# Three nodes. Build the image and create the secrets first; see docs/operations.md.
#
# After the first `kubectl apply`, form the cluster once: `kubectl exec quorate-0 -- quorate cluster init`.
# This is deliberately not a Job or an init container, which would run again after volumes are lost.

# DNS names for the pods. They are published early, because a node becomes ready only after it has found its peers.
apiVersion: v1
kind: Service
metadata:
  name: quorate-peers
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: { app: quorate }
  ports:
    - { name: api, port: 7480 }
    - { name: peer, port: 7481 }
---
# For clients: https://quorate:7480
apiVersion: v1
kind: Service
metadata:
  name: quorate
spec:
  ipFamilyPolicy: PreferDualStack
  selector: { app: quorate }
  ports:
    - { name: api, port: 7480 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: quorate }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  serviceName: quorate-peers
  replicas: 3
  # A node alone never becomes ready, so all pods start together. Updates still roll one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: quorate }
  template:
    metadata:
      labels: { app: quorate }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # After SIGTERM a node keeps serving for timeouts.drain (5 s) while the Services drop its pod, so
      # it needs no preStop hook. The grace period must also cover timeouts.shutdown (10 s).
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 7480
        runAsGroup: 7480
        fsGroup: 7480
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: quorate }
      containers:
        - name: quorate
          image: quorate:latest
          # The node reads its id from its certificate.
          args: [server, --config, /etc/quorate/$(POD_NAME)/quorate.toml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            # Also for `kubectl exec quorate-0 -- quorate doctor`.
            - name: QUORATE_CERTS
              value: /etc/quorate/$(POD_NAME)
          ports:
            - { name: api, containerPort: 7480 }
            - { name: peer, containerPort: 7481 }
          # A node reads its log before it listens.
          startupProbe:
            httpGet: { path: /livez, port: api, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /livez, port: api, scheme: HTTPS }
            timeoutSeconds: 3
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: api, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: quorate-0, mountPath: /etc/quorate/quorate-0, readOnly: true }
            - { name: quorate-1, mountPath: /etc/quorate/quorate-1, readOnly: true }
            - { name: quorate-2, mountPath: /etc/quorate/quorate-2, readOnly: true }
      # Every pod can read the keys of all nodes. In return, nodes use renewed certificates without a restart.
      volumes:
        - name: quorate-0
          secret: { secretName: quorate-0, defaultMode: 0440 }
        - name: quorate-1
          secret: { secretName: quorate-1, defaultMode: 0440 }
        - name: quorate-2
          secret: { secretName: quorate-2, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            # The default quota is larger than this. Set one that fits: `quorate storage set --quota 4GiB
            # --feed-max-size 1GiB`; see docs/limits.md#disk.
            storage: 20Gi
