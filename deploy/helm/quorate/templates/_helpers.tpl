{{/* The prefix of all names. It leaves room for the suffixes, and for the hash that Kubernetes adds. */}}
{{- define "quorate.name" -}}
{{- ternary .Release.Name (printf "%s-quorate" .Release.Name) (contains "quorate" .Release.Name) | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{/* These take a list of the root context and the name of a component. */}}
{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end -}}

{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/version: {{ (first .).Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end -}}

{{/* The name of the Service for clients. */}}
{{- define "quorate.host" -}}
{{ include "quorate.name" . }}.{{ .Release.Namespace }}.svc
{{- end -}}

{{/* All names under which clients reach the cluster, as a JSON array. */}}
{{- define "quorate.hosts" -}}
{{- $name := include "quorate.name" . -}}
{{- $host := include "quorate.host" . -}}
{{- concat (list $name (printf "%s.%s" $name .Release.Namespace) $host (printf "%s.cluster.local" $host)) .Values.hosts | toJson -}}
{{- end -}}

{{/* The name of one node. It takes a list of the root context and the id. */}}
{{- define "quorate.nodeHost" -}}
{{- $name := include "quorate.name" (first .) -}}
{{ $name }}-{{ last . | int }}-0.{{ $name }}-peers.{{ (first .).Release.Namespace }}.svc
{{- end -}}

{{/* The client addresses of all nodes, as a JSON array. */}}
{{- define "quorate.endpoints" -}}
{{- $endpoints := list -}}
{{- range .Values.nodes -}}
{{- $endpoints = append $endpoints (printf "%s:7480" (include "quorate.nodeHost" (list $ .))) -}}
{{- end -}}
{{- toJson $endpoints -}}
{{- end -}}

{{- define "quorate.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion | toString) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end -}}

{{- define "quorate.pod" -}}
automountServiceAccountToken: false
# Otherwise a Service called `quorate` would add variables that start with QUORATE_.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
priorityClassName: {{ .Values.priorityClassName | quote }}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
{{- end -}}

{{- define "quorate.credentials" -}}
{{- with .Values.backup.credentialsSecret -}}
envFrom:
  - secretRef: { name: {{ quote . }} }
{{- end -}}
{{- end -}}

{{- define "quorate.volumeClaim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .Values.storage.size }}
{{- end -}}

{{/*
A value as a quoted variable or argument of a container. JSON keeps the items of a list apart, and
does not print a million as 1e+06. Kubernetes expands $(NAME) and $$, so each $ is doubled.
*/}}
{{- define "quorate.literal" -}}
{{- ternary . (toJson .) (kindIs "string" .) | replace "$" "$$" | quote -}}
{{- end -}}

{{- define "quorate.checkValues" -}}
{{- $previous := 0 -}}
{{- range .Values.nodes | default (list 0) -}}
{{- if le (int .) $previous }}{{ fail "nodes must be a list of ascending ids, such as [1, 2, 3]" }}{{ end -}}
{{- $previous = int . -}}
{{- end -}}
{{- /* The nodes join in any order, and a cluster keeps only so many skipped ids available. */ -}}
{{- if and (int .Values.founder) (gt (sub (last .Values.nodes | int) (first .Values.nodes | int)) 31) -}}
{{- fail "the ids in nodes must lie within 31 of the founder's" -}}
{{- end -}}
{{- if not (has (int .Values.founder) (list 0 (first .Values.nodes | int))) -}}
{{- fail "founder must be the first of nodes, or 0 if the cluster exists already" -}}
{{- end -}}
{{- if and .Values.restore.from (eq (trimSuffix "/" .Values.restore.from) (trimSuffix "/" .Values.backup.url)) -}}
{{- fail "a restored cluster needs a new backup.url" -}}
{{- end -}}
{{- if get (get .Values.settings "oidc" | default dict) "client_secret" -}}
{{- fail "settings.oidc.client_secret would be readable in each pod's spec; set QUORATE_OIDC__CLIENT_SECRET in env instead, with valueFrom.secretKeyRef" -}}
{{- end -}}
{{- /* Other objects depend on these settings, so changing one alone would break the release. */ -}}
{{- range $setting, $value := dict
  "advertise.peer" "nodes"
  "backup.url" "backup.url"
  "cluster.join" "nodes"
  "cluster.members" "nodes"
  "listen.hosts" "hosts"
  "node.data_dir" "storage"
  "node.id" "nodes"
  "timeouts.drain" "shutdown.drainSeconds"
  "timeouts.shutdown" "shutdown.timeoutSeconds"
  "tls.certs" "tls" -}}
{{- $path := splitList "." $setting -}}
{{- if hasKey (get $.Values.settings (first $path) | default dict) (last $path) -}}
{{- fail (printf "the chart manages settings.%s; remove it, and use the value %s" $setting $value) -}}
{{- end -}}
{{- end -}}
{{- end -}}
