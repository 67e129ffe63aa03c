{{- /*
Two pods on each node hold the kernel connection of every mount: `node` serves CSI, and `mounts` runs the clients. A pod
that is told to stop waits until another one has the connections, so applications survive the replacement of either.
*/}}
{{- $kubelet := .Values.kubeletDirectory }}
{{- range $role := list "node" "mounts" }}
{{- $cache := $.Values.cache | default dict }}
{{- $hasCache := and (eq $role "mounts") $cache.directory }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "cairn.metadata" (list $ $role) | nindent 2 }}
spec:
  # A release that fails soon after its start must not reach the next node.
  minReadySeconds: 15
  updateStrategy:
    type: RollingUpdate
    {{- if eq $role "mounts" }}
    # The new pod takes over the mounts while the old one is still running.
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
    {{- else }}
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
    {{- end }}
  selector:
    matchLabels:
      {{- include "cairn.labels" (list $ $role) | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "cairn.labels" (list $ $role) | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      # Clients write to a chunk server on the same node through a local socket, and inspect the processes that call them.
      hostNetwork: true
      hostPID: true
      # This exceeds the 60 s for which a pod waits for a successor.
      terminationGracePeriodSeconds: 90
      priorityClassName: {{ $.Values.node.priorityClassName | quote }}
      imagePullSecrets: {{ toJson $.Values.imagePullSecrets }}
      nodeSelector: {{ include "cairn.textMap" $.Values.node.nodeSelector }}
      tolerations: {{ toJson $.Values.node.tolerations }}
      containers:
        - name: {{ $role }}
          {{- include "cairn.image" $ | nindent 10 }}
          command:
            - cairn-csi
            - {{ $role }}
            - --node-id=$(NODE_NAME)
            - --state-dir=/var/lib/cairn-csi
            - --token-file=/run/cairn-token/token
            {{- if $hasCache }}
            # The kubelet gives a new directory mode 0755, so the clients create their own directory in it.
            - --cache-dir=/var/cache/cairn-csi/volumes
            - --cache-size={{ $cache.size }}
            {{- if not (kindIs "invalid" $cache.free) }}
            - --cache-free={{ $cache.free }}
            {{- end }}
            {{- end }}
            {{- if eq $role "node" }}
            - --driver-name={{ $.Values.driverName }}
            - --endpoint={{ $kubelet }}/plugins/{{ $.Values.driverName }}/csi.sock
            - --registration-dir={{ $kubelet }}/plugins_registry
            - --metrics=127.0.0.1:{{ $.Values.node.metricsPort }}
          {{- include "cairn.probes" (printf "host: 127.0.0.1, port: %v" $.Values.node.metricsPort) | nindent 10 }}
            {{- else }}
          # Two of these pods share the node's network during an upgrade, so they cannot have a port.
          readinessProbe:
            exec: {command: [cairn-csi, ready, --state-dir=/var/lib/cairn-csi]}
            periodSeconds: 5
            timeoutSeconds: 10
            # During an upgrade, Kubernetes deletes an old pod as soon as it is not ready. It must outlast
            # minReadySeconds, because it takes the volumes back if the new pod fails in that time.
            failureThreshold: 6
            {{- end }}
          env:
            {{- include "cairn.environment" $ | nindent 12 }}
          securityContext: {privileged: true}
          resources: {{ toJson (get $.Values $role).resources }}
          volumeMounts:
            - {name: kubelet, mountPath: {{ $kubelet }}, mountPropagation: Bidirectional}
            - {name: state, mountPath: /var/lib/cairn-csi}
            - {name: token, mountPath: /run/cairn-token, readOnly: true}
            # A container's own /sys can be read-only, and the clients set their read-ahead there.
            - {name: sys, mountPath: /sys}
            - {name: fuse, mountPath: /dev/fuse}
            {{- if $hasCache }}
            - {name: cache, mountPath: /var/cache/cairn-csi}
            {{- end }}
      volumes:
        - {name: kubelet, hostPath: {path: {{ $kubelet }}, type: Directory}}
        - {name: state, hostPath: {path: {{ $.Values.stateDirectory }}/node, type: DirectoryOrCreate}}
        - {name: sys, hostPath: {path: /sys, type: Directory}}
        - {name: fuse, hostPath: {path: /dev/fuse, type: CharDevice}}
        {{- if $hasCache }}
        - {name: cache, hostPath: {path: {{ quote $cache.directory }}, type: DirectoryOrCreate}}
        {{- end }}
        {{- include "cairn.tokenVolume" (list $ "node") | nindent 8 }}
{{- end }}
