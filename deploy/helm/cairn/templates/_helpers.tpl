{{/* The labels that select the pods of a component. The argument is a list of the root context and the component. */}}
{{- define "cairn.labels" -}}
app.kubernetes.io/name: cairn
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The name and the labels of a component's objects, with the same argument. */}}
{{- define "cairn.metadata" -}}
name: {{ (first .).Release.Name }}-{{ last . }}
labels:
  {{- include "cairn.labels" . | nindent 2 }}
{{- end }}

{{- define "cairn.image" -}}
image: {{ printf "%s:%v" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- define "cairn.unprivileged" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "cairn.environment" -}}
- name: NODE_NAME
  valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
- name: ADDRESS
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
{{- end }}

{{/* The probes of a program with health checks. The argument is the `httpGet` without its path. */}}
{{- define "cairn.probes" -}}
# A program may wait for days until it can join the cluster, and a restart would not help.
startupProbe:
  httpGet: {path: /healthz, {{ . }}}
  periodSeconds: 2
  timeoutSeconds: 10
  failureThreshold: 1000000
livenessProbe:
  httpGet: {path: /healthz, {{ . }}}
  periodSeconds: 10
  timeoutSeconds: 10
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, {{ . }}}
  periodSeconds: 2
  timeoutSeconds: 10
{{- end }}

{{/* The volume with one of the driver's tokens. The argument is a list of the root context and the Secret's key. */}}
{{- define "cairn.tokenVolume" -}}
- name: token
  secret:
    secretName: {{ (first .).Values.tokenSecret | default (printf "%s-token" (first .).Release.Name) }}
    defaultMode: 0400
    items: [{key: {{ last . }}, path: token}]
{{- end }}

{{/* The number of servers of one kind. The argument is an entry of `servers`. */}}
{{- define "cairn.serverCount" -}}
{{- $count := int .count }}
{{- if not $count }}
  {{- $selector := .nodeSelector }}
  {{- range $node := (lookup "v1" "Node" "" "").items }}
    {{- $matches := true }}
    {{- range $key, $value := $selector }}
      {{- $matches = and $matches (eq (get ($node.metadata.labels | default dict) $key) (toString $value)) }}
    {{- end }}
    {{- if $matches }}{{ $count = add1 $count }}{{ end }}
  {{- end }}
{{- end }}
{{- if not $count }}
  {{- fail (printf "no node has the labels %s. Label the servers' nodes, or set servers.meta.count and servers.chunk.count" (toJson .nodeSelector)) }}
{{- end }}
{{- $count }}
{{- end }}

{{- define "cairn.hasSnapshots" -}}
{{- if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}true{{ end }}
{{- end }}
