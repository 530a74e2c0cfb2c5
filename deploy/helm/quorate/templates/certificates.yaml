{{- if .Values.tls.certManager.enabled }}
{{- $name := include "quorate.name" . }}
{{- $labels := include "quorate.labels" (list . "tls") }}
{{- $issuer := .Values.tls.certManager.issuerRef | default (dict "name" (printf "%s-ca" $name) "kind" "Issuer") }}
{{- if not .Values.tls.certManager.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  labels: {{- $labels | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
  labels: {{- $labels | nindent 4 }}
spec:
  isCA: true
  commonName: {{ $name }} CA
  secretName: {{ $name }}-ca
  duration: 87600h
  # With a new key, the renewed CA would not vouch for the certificates that are in use.
  privateKey: { algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Never }
  issuerRef: { name: {{ $name }}-self-signed, kind: Issuer }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-ca
  labels: {{- $labels | nindent 4 }}
spec:
  ca: { secretName: {{ $name }}-ca }
{{- end }}
{{- /* Clients do not look for an IP address among the DNS names of a certificate. */}}
{{- $names := list }}
{{- $addresses := list "127.0.0.1" "::1" }}
{{- range include "quorate.hosts" . | fromJsonArray }}
{{- if regexMatch "^[0-9.]+$|:" . }}
{{- $addresses = append $addresses . }}
{{- else }}
{{- $names = append $names . }}
{{- end }}
{{- end }}
{{- range .Values.nodes }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-node-{{ int . }}
  labels: {{- $labels | nindent 4 }}
spec:
  secretName: {{ $name }}-node-{{ int . }}
  commonName: node {{ int . }}
  uris: ["quorate://{{ $.Values.tls.domain }}/node/{{ int . }}"]
  dnsNames: {{ concat (list "localhost" (include "quorate.nodeHost" (list $ .))) $names | toJson }}
  ipAddresses: {{ toJson $addresses }}
  usages: [digital signature, server auth, client auth]
  privateKey: { algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always }
  issuerRef: {{ toJson $issuer }}
{{- end }}
{{- $clients := dict "admin" true "metrics" .Values.serviceMonitor.enabled "postgres" .Values.connector.enabled }}
{{- range $client, $isNeeded := merge $clients .Values.workers .Values.watches }}
{{- if $isNeeded }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-client-{{ $client }}
  labels: {{- $labels | nindent 4 }}
spec:
  secretName: {{ $name }}-client-{{ $client }}
  commonName: client {{ $client }}
  uris: ["quorate://{{ $.Values.tls.domain }}/client/{{ $client }}"]
  usages: [digital signature, client auth]
  privateKey: { algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always }
  issuerRef: {{ toJson $issuer }}
{{- end }}
{{- end }}
{{- end }}
