apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "cairn.metadata" (list . "controller") | nindent 2 }}
spec:
  # Only one controller may run at a time. Mounted volumes do not depend on it.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "cairn.labels" (list . "controller") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "cairn.labels" (list . "controller") | nindent 8 }}
    spec:
      serviceAccountName: {{ .Release.Name }}-controller
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      {{- include "cairn.priority" .Values.controller | nindent 6 }}
      nodeSelector: {{ include "cairn.textMap" .Values.controller.nodeSelector }}
      tolerations: {{ toJson .Values.controller.tolerations }}
      containers:
        - name: driver
          {{- include "cairn.image" . | nindent 10 }}
          command:
            - cairn-csi
            - controller
            - --driver-name={{ .Values.driverName }}
            - --node-id=$(NODE_NAME)
            - --state-dir=/var/lib/cairn-csi
            - --token-file=/run/cairn-token/token
            - --endpoint=/csi/csi.sock
            - --metrics={{ .Values.controller.metricsAddress }}
          env:
            {{- include "cairn.environment" . | nindent 12 }}
          {{- include "cairn.unprivileged" . | nindent 10 }}
          {{- include "cairn.probes" (printf "port: %s" (splitList ":" .Values.controller.metricsAddress | last)) | nindent 10 }}
          resources: {{ toJson .Values.controller.resources }}
          volumeMounts:
            - {name: endpoint, mountPath: /csi}
            - {name: state, mountPath: /var/lib/cairn-csi}
            - {name: token, mountPath: /run/cairn-token, readOnly: true}
        {{- range $name := compact (list "provisioner" "resizer" (ternary "snapshotter" "" (eq (include "cairn.hasSnapshots" .) "true"))) }}
        - name: {{ $name }}
          image: {{ required "set sidecars.registry to the Kubernetes project's image registry, or to your mirror of it" $.Values.sidecars.registry }}/{{ get $.Values.sidecars $name }}
          args:
            - --csi-address=/csi/csi.sock
            - --timeout=120s
            - --leader-election
            {{- if eq $name "resizer" }}
            # Volumes grow while they are in use, so the resizer need not watch pods.
            - --handle-volume-inuse-error=false
            {{- else if eq $name "snapshotter" }}
            # The driver has no group snapshots, and the sidecar would wait for their API when it starts.
            - --feature-gates=CSIVolumeGroupSnapshot=false
            {{- end }}
          {{- include "cairn.unprivileged" $ | nindent 10 }}
          # The socket belongs to root.
            runAsUser: 0
          {{- include "cairn.smallResources" $.Values.sidecars | nindent 10 }}
          volumeMounts:
            - {name: endpoint, mountPath: /csi}
        {{- end }}
      volumes:
        # With an emptyDir, `kubectl drain` would refuse to evict this pod.
        - name: endpoint
          hostPath: {path: {{ print .Values.stateDirectory "/controller-socket" | quote }}, type: DirectoryOrCreate}
        - name: state
          hostPath: {path: {{ print .Values.stateDirectory "/controller" | quote }}, type: DirectoryOrCreate}
        {{- include "cairn.tokenVolume" (list . "controller") | nindent 8 }}
