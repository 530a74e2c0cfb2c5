{{- $name := include "quorate.name" . }}
# For clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" (list . "node") | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  ipFamilyPolicy: PreferDualStack
  selector: {{- include "quorate.selector" (list . "node") | nindent 4 }}
  ports:
    - { name: api, port: 7480 }
---
# DNS names for the pods. They are published early, because a node becomes ready only after it has
# reached its peers.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels: {{- include "quorate.labels" (list . "peers") | nindent 4 }}
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: {{- include "quorate.selector" (list . "node") | nindent 4 }}
  ports:
    - { name: api, port: 7480 }
    - { name: peer, port: 7481 }
