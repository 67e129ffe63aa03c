{{- /*
The job that creates the cluster. An upgrade contains it only while the installation is unfinished. Tools that render
every change as an installation run it again, and it then finds the Secrets of the cluster and changes nothing. It is
not a hook, because Helm's --wait would delay a hook until the servers are ready, and the servers wait for this job.
*/}}
{{- if .Values.servers.enabled }}
{{- $isUnfinished := eq (include "cairn.installationState" .) "unfinished" }}
{{- if or .Release.IsInstall $isUnfinished }}
{{- $name := printf "%s-installation" .Release.Name }}
{{- $meta := include "cairn.serverCount" (list . "meta") | int }}
{{- $chunk := include "cairn.serverCount" (list . "chunk") | int }}
{{- $replicas := include "cairn.replicas" . | int }}
{{- /* A StatefulSet replaces its next pod only when the last one is ready, which no server of a new cluster is alone. */}}
{{- $earlierPods := list }}
{{- if .Release.IsUpgrade }}
  {{- range $role, $count := dict "meta" $meta "chunk" $chunk }}
    {{- range until $count }}{{ $earlierPods = append $earlierPods (printf "%s-%s-%d" $.Release.Name $role .) }}{{ end }}
  {{- end }}
{{- end }}
{{- if not (has $meta (list 1 3 5)) }}
{{- fail (printf "a new cluster cannot have %d metadata servers. Label 1, 3 or 5 nodes, and correct servers.meta.count if it is set" $meta) }}
{{- end }}
{{- if or (lt $replicas 1) (gt $replicas (min 8 $chunk | int)) }}
{{- fail (printf "servers.replicas must be from 1 to 8, and at most the number of chunk servers, which is %d. It is %d" $chunk $replicas) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "cairn.metadata" (list . "installation") | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "cairn.metadata" (list . "installation") | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, update]
    resourceNames:
      {{- range list "admin" "authority" "joining" "token" }}
      - {{ $.Release.Name }}-{{ . }}
      {{- end }}
  {{- with $earlierPods }}
  - {apiGroups: [""], resources: [pods], verbs: [get, delete], resourceNames: {{ toJson . }}}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "cairn.metadata" (list . "installation") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}]
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* A job cannot be changed, so each upgrade replaces it with one of another name. */}}
  name: {{ ternary $name (printf "%s-installation-%d" (trunc 44 .Release.Name) .Release.Revision) .Release.IsInstall }}
  labels:
    {{- include "cairn.labels" (list . "installation") | nindent 4 }}
spec:
  backoffLimit: 1000
  template:
    metadata:
      labels:
        {{- include "cairn.labels" (list . "installation") | nindent 8 }}
    spec:
      # A failed attempt is repeated on the same node, which has its files.
      restartPolicy: OnFailure
      serviceAccountName: {{ $name }}
      hostNetwork: true
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      {{- include "cairn.priority" .Values.servers | nindent 6 }}
      nodeSelector: {{ include "cairn.textMap" .Values.servers.meta.nodeSelector }}
      {{- if $isUnfinished }}
      {{- with include "cairn.installationNode" . }}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [{{ quote . }}]}]}]
      {{- end }}
      {{- end }}
      tolerations: {{ include "cairn.serverTolerations" . }}
      containers:
        - name: installation
          {{- include "cairn.image" . | nindent 10 }}
          command: [cairn-pod, install]
          env:
            {{- include "cairn.environment" . | nindent 12 }}
            - {name: RELEASE, value: {{ .Release.Name | quote }}}
            - {name: METADATA_SERVERS, value: {{ $meta | quote }}}
            - {name: REPLICAS, value: {{ $replicas | quote }}}
            - {name: EARLIER_PODS, value: {{ join " " $earlierPods | quote }}}
          {{- include "cairn.unprivileged" . | nindent 10 }}
          {{- include "cairn.smallResources" .Values.servers.admin | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/cairn}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - {name: data, hostPath: {path: {{ .Values.servers.meta.directory | quote }}, type: DirectoryOrCreate}}
        - {name: scratch, emptyDir: {medium: Memory}}
{{- end }}
{{- end }}
