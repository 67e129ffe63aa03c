apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ .Values.driverName | quote }}
spec:
  attachRequired: false
  podInfoOnMount: false
  # The driver applies the group to the volume's root, so the kubelet does not walk the tree.
  fsGroupPolicy: File
{{- with .Values.storageClass }}
{{- if .create }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ include "cairn.text" .name | quote }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ .isDefault | quote }}
provisioner: {{ $.Values.driverName | quote }}
allowVolumeExpansion: true
reclaimPolicy: {{ .reclaimPolicy }}
mountOptions: {{ toJson .mountOptions }}
{{- with .parameters }}
parameters:
  {{- range $key, $value := include "cairn.textMap" . | fromJson }}
  {{ $key }}: {{ $value | quote }}
  {{- end }}
{{- end }}
{{- if include "cairn.hasSnapshots" $ }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ include "cairn.text" .name | quote }}
driver: {{ $.Values.driverName | quote }}
deletionPolicy: {{ .reclaimPolicy | default "Delete" }}
{{- end }}
{{- end }}
{{- end }}
