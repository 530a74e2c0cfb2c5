{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "quorate.name" . }}
{{- $secret := printf "%s-client-metrics" $name }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ include "quorate.labels" (list . "node") | fromYaml | merge (deepCopy .Values.serviceMonitor.labels) | toJson }}
spec:
  selector:
    matchLabels: {{- include "quorate.selector" (list . "peers") | nindent 6 }}
  endpoints:
    - port: api
      scheme: https
      tlsConfig:
        # Prometheus connects to the address of a pod, which is in no certificate.
        serverName: {{ include "quorate.host" . }}
        ca: { secret: { name: {{ $secret }}, key: ca.crt } }
        cert: { secret: { name: {{ $secret }}, key: tls.crt } }
        keySecret: { name: {{ $secret }}, key: tls.key }
{{- if .Values.connector.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}-connector
  labels: {{ include "quorate.labels" (list . "connector") | fromYaml | merge (deepCopy .Values.serviceMonitor.labels) | toJson }}
spec:
  selector:
    matchLabels: {{- include "quorate.selector" (list . "connector") | nindent 6 }}
  endpoints:
    - port: metrics
{{- end }}
{{- end }}
