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

{{/* A value as text. Helm reads the numbers of a values file as floating-point numbers, and would print 1e+06. */}}
{{- define "cairn.text" -}}
{{- if and (kindIs "float64" .) (eq (float64 (int64 .)) (float64 .)) }}{{ int64 . }}{{ else }}{{ . }}{{ end }}
{{- end }}

{{/* A map in JSON with all its values as text, which Kubernetes requires of labels and parameters. */}}
{{- define "cairn.textMap" -}}
{{- $map := dict }}
{{- range $key, $value := . | default dict }}
  {{- if not (kindIs "invalid" $value) }}{{ $_ := set $map $key (include "cairn.text" $value) }}{{ end }}
{{- end }}
{{- toJson $map }}
{{- end }}

{{/*
`helm upgrade --reuse-values` ignores values.yaml, so the values that chart 0.3.0 lacks have their defaults here too.
*/}}
{{- define "cairn.smallResources" -}}
resources: {{ toJson (dig "resources" (dict "requests" (dict "cpu" "10m" "memory" "32Mi")) (. | default dict)) }}
{{- end }}

{{- define "cairn.priority" -}}
priorityClassName: {{ dig "priorityClassName" "system-cluster-critical" . | default "" | quote }}
{{- end }}

{{/*
Only system-node-critical makes the kubelet protect a pod from the kernel's OOM killer. The administrator's pod and the
installation job do not need that.
*/}}
{{- define "cairn.serverPriority" -}}
{{- $isDefault := eq (dig "priorityClassName" "system-cluster-critical" . | toString) "system-cluster-critical" }}
{{- if and $isDefault (ne (dig "oomProtection" true . | toString) "false") -}}
priorityClassName: "system-node-critical"
{{- else }}
{{- include "cairn.priority" . }}
{{- end }}
{{- end }}

{{- define "cairn.image" -}}
image: {{ printf "%s:%s" .Values.image.repository (include "cairn.text" (.Values.image.tag | default .Chart.AppVersion)) | quote }}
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
    secretName: {{ (first .).Values.tokenSecret | default (printf "%s-token" (first .).Release.Name) | quote }}
    defaultMode: 0400
    items: [{key: {{ last . }}, path: token}]
{{- end }}

{{- define "cairn.hasSnapshots" -}}
{{- if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}true{{ end }}
{{- end }}
