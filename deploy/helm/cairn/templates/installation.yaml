{{- /*
The job that creates the cluster. An upgrade does not contain it. Tools that render every change as an installation run
it again, and it then finds the Secrets of the cluster and changes nothing. It is not a hook, because Helm's --wait would
delay a hook until the servers are ready, and the servers wait for this job.
*/}}
{{- if and .Values.servers.enabled .Release.IsInstall }}
{{- $name := printf "%s-installation" .Release.Name }}
{{- $meta := include "cairn.serverCount" .Values.servers.meta | int }}
{{- $chunk := include "cairn.serverCount" .Values.servers.chunk | int }}
{{- $replicas := int .Values.servers.replicas | default (min 3 $chunk) | int }}
{{- if not (has $meta (list 1 3 5)) }}
{{- fail (printf "%d nodes are labelled for metadata servers. Label 1, 3 or 5 nodes" $meta) }}
{{- end }}
{{- if or (lt $replicas 1) (gt $replicas (min 8 $chunk | int)) }}
{{- fail (printf "servers.replicas must be from 1 to 8, and at most the number of chunk servers, which is %d" $chunk) }}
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
  {{- include "cairn.metadata" (list . "installation") | nindent 2 }}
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
      nodeSelector: {{ toJson .Values.servers.meta.nodeSelector }}
      tolerations: {{ toJson .Values.servers.tolerations }}
      containers:
        - name: installation
          {{- include "cairn.image" . | nindent 10 }}
          command: [cairn-pod, install]
          env:
            {{- include "cairn.environment" . | nindent 12 }}
            - {name: RELEASE, value: {{ .Release.Name | quote }}}
            - {name: METADATA_SERVERS, value: {{ $meta | quote }}}
            - {name: REPLICAS, value: {{ $replicas | quote }}}
          {{- include "cairn.unprivileged" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/cairn}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - {name: data, hostPath: {path: {{ .Values.servers.meta.directory }}, type: DirectoryOrCreate}}
        - {name: scratch, emptyDir: {medium: Memory}}
{{- end }}
