{{- if .Values.servers.enabled }}
{{- $rollsBack := not (empty .Values.servers.rollBack) }}
{{- range $role, $ports := dict "meta" (list 7001 9001) "chunk" (list 7101 9101) }}
{{- $values := get $.Values.servers $role }}
{{- $count := include "cairn.serverCount" (list $ $role) | int }}
{{- /* A majority of the metadata servers, and of each block's replicas, must remain while one server is stopped. */}}
{{- $canSpareOne := and (ge $count 3) (or (eq $role "meta") (ge (include "cairn.replicas" $ | int) 3)) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "cairn.metadata" (list $ $role) | nindent 2 }}
  annotations:
    cairn/protocol: {{ index $.Chart.Annotations "cairn/protocol" | quote }}
spec:
  # A server's name, address and data belong to its node. The host ports keep a second pod off that node.
  replicas: {{ ternary 0 $count (and $rollsBack (eq $role "chunk")) }}
  serviceName: {{ $.Release.Name }}-{{ $role }}
  # No metadata server becomes ready alone, so the pods must start together. Upgrades still replace one at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "cairn.labels" (list $ $role) | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "cairn.labels" (list $ $role) | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      hostNetwork: true
      terminationGracePeriodSeconds: 300
      imagePullSecrets: {{ toJson $.Values.imagePullSecrets }}
      {{- include "cairn.serverPriority" $.Values.servers | nindent 6 }}
      nodeSelector: {{ include "cairn.textMap" $values.nodeSelector }}
      tolerations: {{ include "cairn.serverTolerations" $ }}
      containers:
        - name: {{ $role }}
          {{- include "cairn.image" $ | nindent 10 }}
          command: [cairn-pod, {{ ternary "roll-back" $role $rollsBack }}]
          env:
            {{- include "cairn.environment" $ | nindent 12 }}
            {{- if eq $role "chunk" }}
            - {name: KEEP_FREE_PERCENT, value: {{ include "cairn.text" (dig "keepFreePercent" "auto" $values) | quote }}}
            - {name: CAPACITY_BYTES, value: {{ int64 $values.capacityBytes | quote }}}
            {{- else }}
            - {name: MEMORY_REQUEST_MIB, valueFrom: {resourceFieldRef: {resource: requests.memory, divisor: 1Mi}}}
            {{- end }}
          ports:
            - {name: cairn, containerPort: {{ first $ports }}, protocol: UDP}
            - {name: metrics, containerPort: {{ last $ports }}, protocol: TCP}
          {{- include "cairn.unprivileged" $ | nindent 10 }}
          {{- include "cairn.probes" "port: metrics" | nindent 10 }}
          {{- /* With fewer than three servers, the cluster can never do without one. */}}
          {{- if ge $count 3 }}
          lifecycle:
            preStop:
              exec: {command: [cairn-pod, await-stop, {{ $role }}]}
          {{- end }}
          resources: {{ toJson $values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/cairn}
            - {name: token, mountPath: /run/cairn-token, readOnly: true}
      volumes:
        - {name: data, hostPath: {path: {{ $values.directory | quote }}, type: DirectoryOrCreate}}
        - name: token
          secret:
            secretName: {{ $.Release.Name }}-joining
            # The first metadata server must run before any token can be created.
            optional: {{ eq $role "meta" }}
            defaultMode: 0400
            items: [{key: {{ $role }}, path: token}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "cairn.metadata" (list $ $role) | nindent 2 }}
spec:
  maxUnavailable: {{ ternary 1 0 $canSpareOne }}
  selector:
    matchLabels:
      {{- include "cairn.labels" (list $ $role) | nindent 6 }}
{{- end }}
---
# The pod in which administrators run cairnctl.
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "cairn.metadata" (list . "admin") | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "cairn.labels" (list . "admin") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "cairn.labels" (list . "admin") | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      {{- include "cairn.priority" .Values.servers | nindent 6 }}
      tolerations: {{ include "cairn.serverTolerations" . }}
      containers:
        - name: admin
          {{- include "cairn.image" . | nindent 10 }}
          command: [sh, -c, "trap exit TERM; sleep 2000000000 & wait"]
          {{- include "cairn.unprivileged" . | nindent 10 }}
          {{- include "cairn.smallResources" .Values.servers.admin | nindent 10 }}
          volumeMounts:
            - {name: identity, mountPath: /etc/cairn, readOnly: true}
      volumes:
        # Cairn refuses a key that all users may read, which is a Secret's default.
        - {name: identity, secret: {secretName: {{ .Release.Name }}-admin, defaultMode: 0400}}
{{- end }}
