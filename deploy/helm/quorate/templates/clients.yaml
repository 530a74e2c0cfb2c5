{{- if not .Values.restore.from }}
{{- $name := include "quorate.name" . }}
{{- range $isWatch, $clients := list .Values.workers .Values.watches }}
{{- range $client, $values := $clients }}
{{- $component := list $ $client }}
{{- if and $isWatch (hasKey $.Values.workers $client) }}{{ fail "a worker and a watch need different names" }}{{ end }}
{{- $replicas := dig "replicas" 1 $values | int }}
{{- if and $isWatch (gt $replicas 1) }}{{ fail "each replica of a watch would post all changes" }}{{ end }}
---
apiVersion: apps/v1
kind: {{ if $isWatch }}StatefulSet{{ else }}Deployment{{ end }}
metadata:
  name: {{ $name }}-{{ $client }}
  labels: {{- include "quorate.labels" $component | nindent 4 }}
spec:
  replicas: {{ $replicas }}
  selector:
    matchLabels: {{- include "quorate.selector" $component | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorate.labels" $component | nindent 8 }}
      annotations: {{ toJson $.Values.podAnnotations }}
    spec:
      {{- include "quorate.pod" $ | nindent 6 }}
      # A worker gives its running tasks 30 s.
      terminationGracePeriodSeconds: 45
      containers:
        - name: quorate
          {{- include "quorate.image" $ | nindent 10 }}
          {{- if $isWatch }}
          command: [quorate, watch, --position-file, /var/lib/quorate/position]
          {{- else }}
          command: [quorate, task, run]
          {{- end }}
          args:
            {{- range $values.args }}
            - {{ include "quorate.literal" . }}
            {{- end }}
          env:
            - { name: QUORATE_CERTS, value: /etc/quorate/certs }
            - { name: QUORATE_ENDPOINTS, value: {{ include "quorate.endpoints" $ | fromJsonArray | join "," | quote }} }
          resources: {{ toJson ($values.resources | default dict) }}
          {{- if $values.secretName }}
          workingDir: /etc/quorate/secret
          {{- end }}
          volumeMounts:
            - { name: certs, mountPath: /etc/quorate/certs, readOnly: true }
            {{- if $values.secretName }}
            - { name: secret, mountPath: /etc/quorate/secret, readOnly: true }
            {{- end }}
            {{- if $isWatch }}
            - { name: position, mountPath: /var/lib/quorate }
            {{- end }}
      volumes:
        - name: certs
          secret: { secretName: {{ $name }}-client-{{ $client }}, defaultMode: 0440 }
        {{- with $values.secretName }}
        - name: secret
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
  {{- if $isWatch }}
  serviceName: {{ $name }}-peers
  volumeClaimTemplates:
    - metadata: { name: position }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: { requests: { storage: 1Gi } }
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
