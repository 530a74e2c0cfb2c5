{{- /*
Each node has a StatefulSet of its own, because the pods of one StatefulSet all mount the same
Secrets, and could then read each other's keys (ADR 27).
*/}}
{{- include "quorate.checkValues" . }}
{{- $name := include "quorate.name" . }}
{{- $component := list . "node" }}
{{- range ternary (list) .Values.nodes (not (empty .Values.restore.from)) }}
{{- $id := int . }}
{{- $host := include "quorate.nodeHost" (list $ $id) }}
{{- $join := list }}
{{- range ternary (list) $.Values.nodes (eq $id (int $.Values.founder)) }}
{{- if ne (int .) $id }}
{{- $join = append $join (printf "%s:7481" (include "quorate.nodeHost" (list $ .))) }}
{{- end }}
{{- end }}
{{- $settings := dict
  "node" (dict "id" $id "data_dir" "/var/lib/quorate/data")
  "cluster" (dict "token" $name "join" $join)
  "listen" (dict "api" "[::]:7480" "peer" "[::]:7481" "hosts" (include "quorate.hosts" $ | fromJsonArray))
  "advertise" (dict "api" (printf "%s:7480" $host) "peer" (printf "%s:7481" $host))
  "access" (dict "operators" (list "admin"))
  "backup" (dict "url" ($.Values.backup.url | default nil))
  "timeouts" (dict "drain" (printf "%ds" (int $.Values.shutdown.drainSeconds)) "shutdown" (printf "%ds" (int $.Values.shutdown.timeoutSeconds)))
  "log" (dict "format" "json") }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-{{ $id }}
  labels: {{- include "quorate.labels" $component | nindent 4 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: 1
  # Otherwise an upgrade would restart the pods of all StatefulSets at once.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels:
      {{- include "quorate.selector" $component | nindent 6 }}
      quorate/node: {{ quote $id }}
  template:
    metadata:
      labels:
        {{- include "quorate.labels" $component | nindent 8 }}
        quorate/node: {{ quote $id }}
      annotations: {{ toJson $.Values.podAnnotations }}
    spec:
      {{- include "quorate.pod" $ | nindent 6 }}
      serviceAccountName: {{ $name }}
      # A node drains by itself, so it needs no preStop hook. The rest is for handing over the leadership.
      terminationGracePeriodSeconds: {{ add $.Values.shutdown.drainSeconds $.Values.shutdown.timeoutSeconds 15 }}
      {{- if $.Values.spread.oneNodePerHost }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "quorate.selector" $component | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ $.Values.spread.whenZonesAreUneven }}
          labelSelector:
            matchLabels: {{- include "quorate.selector" $component | nindent 14 }}
      containers:
        - name: quorate
          {{- include "quorate.image" $ | nindent 10 }}
          args: [server]
          {{- include "quorate.credentials" $ | nindent 10 }}
          env:
            # Also for commands such as `kubectl exec POD -- quorate doctor`.
            - { name: QUORATE_CERTS, value: /etc/quorate/certs }
            {{- range $section, $values := mergeOverwrite $settings (deepCopy $.Values.settings) }}
            {{- range $key, $value := $values }}
            {{- if not (kindIs "invalid" $value) }}
            {{- $variable := printf "QUORATE_%s__%s" $section $key | upper }}
            {{- range $.Values.env }}
            {{- if eq .name $variable }}
            {{- fail (printf "the chart already sets %s from its other values; remove it from env" $variable) }}
            {{- end }}
            {{- end }}
            - { name: {{ $variable }}, value: {{ include "quorate.literal" $value }} }
            {{- end }}
            {{- end }}
            {{- end }}
            {{- range $.Values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - { name: api, containerPort: 7480 }
            - { name: peer, containerPort: 7481 }
          resources: {{ toJson $.Values.resources }}
          # A node listens only once it has read its log, or has been added to the cluster.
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
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: certs, mountPath: /etc/quorate/certs, readOnly: true }
            {{- range $.Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: certs
          secret: { secretName: {{ $name }}-node-{{ $id }}, defaultMode: 0440 }
        {{- range $.Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec: {{- include "quorate.volumeClaim" $ | nindent 8 }}
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" $component | nindent 4 }}
spec:
  # Counted from `nodes`. With maxUnavailable, a StatefulSet whose pod is missing would not count.
  minAvailable: {{ sub (len .Values.nodes) 1 }}
  selector:
    matchLabels: {{- include "quorate.selector" $component | nindent 6 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" $component | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
