{{- /* Refuses what values.schema.json cannot, before anything in the Kubernetes cluster has changed. */}}
{{- range $name := list "image" "imagePullSecrets" "token" "nodeToken" "tokenSecret" "driverName" "kubeletDirectory" "stateDirectory" "storageClass" "controller" "sidecars" "node" "mounts" "cache" "servers" }}
{{- range keys $.Values }}
  {{- if and (ne . $name) (eq (lower .) (lower $name)) }}
    {{- fail (printf "the chart has no value %s. Its name is %s" . $name) }}
  {{- end }}
{{- end }}
{{- end }}

{{- $tag := .Values.image.tag }}
{{- if and (kindIs "float64" $tag) (regexMatch "[.].$" (toString $tag)) }}
{{- fail (printf "image.tag is a number, so it can mean %v or %v0. Put it in quotes" $tag $tag) }}
{{- end }}

{{- with .Values.cache }}
{{- if ne (empty .directory) (empty .size) }}
{{- fail "set both cache.directory and cache.size, such as /var/cache/cairn-csi and 500Gi, or neither" }}
{{- end }}
{{- end }}

{{- with .Values.storageClass }}
{{- if .create }}
{{- $mode := get (.parameters | default dict) "mode" }}
{{- if and (kindIs "float64" $mode) (ge (int $mode) 8) }}
  {{- /* YAML reads 0777 as 511. A number is clear if only its own digits let the owner use the directory. */}}
  {{- $usable := "^[0-7]?[5-7][0-7]{2}$" }}
  {{- $octal := printf "%o" (int $mode) }}
  {{- if or (regexMatch $usable $octal) (not (regexMatch $usable (toString (int $mode)))) }}
    {{- fail (printf "storageClass.parameters.mode is a number, so it can mean 0%s or %d. Put it in quotes" $octal (int $mode)) }}
  {{- end }}
{{- end }}
{{- $options := splitList " " "ro rw noatime strictatime relatime nodiratime noexec nosuid nodev nosymfollow sync dirsync nocache nocompress idmap hard soft" }}
{{- range join "," (.mountOptions | default list) | splitList "," | compact }}
  {{- if regexMatch "^cached_files=[1-9][0-9]{0,17}$" . }}
    {{- $files := trimPrefix "cached_files=" . | atoi }}
    {{- if or (lt $files 10000) (gt $files 1048576) }}
      {{- fail (printf "the driver refuses the mount option %s. Use a number from 10000 to 1048576" .) }}
    {{- end }}
  {{- else if regexMatch "^(dirty_limit_mib=([1-7]([Mm]i?[Bb]?)?|8[Mm][Bb])|read_memory_mib=1[Mm][Bb])$" . }}
    {{- fail (printf "the driver refuses the mount option %s. Use at least 8 MiB for dirty_limit_mib, and 1 MiB for read_memory_mib" .) }}
  {{- else if not (or (has . $options) (regexMatch "^(read|write|op)_limit=[0-9]" .) (regexMatch "^(dirty_limit|read_memory)_mib=([1-9][0-9]{0,3}([Mm]i?[Bb]?)?|[1-9][Gg]i?[Bb]?)$" .)) }}
    {{- fail (printf "the driver refuses the mount option %s. Use only %s, cached_files=N, read_limit=RATE, write_limit=RATE, op_limit=RATE, dirty_limit_mib=N, read_memory_mib=N" . (join ", " $options)) }}
  {{- end }}
{{- end }}
{{- $name := include "cairn.text" .name }}
{{- $old := lookup "storage.k8s.io/v1" "StorageClass" "" $name }}
{{- if and $old $.Release.IsUpgrade }}
  {{- $before := list (include "cairn.textMap" $old.parameters) $old.reclaimPolicy }}
  {{- $after := list (include "cairn.textMap" .parameters) (.reclaimPolicy | default "Delete") }}
  {{- if not (deepEqual $before $after) }}
    {{- fail (printf "Kubernetes cannot change a StorageClass from %v to %v. Run `kubectl delete storageclass %s`, which leaves existing volumes as they are, and upgrade again" $before $after $name) }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- /* A server of another protocol cannot become ready beside the old ones, so a rolling update would wait forever. */}}
{{- range $role := list "meta" "chunk" }}
{{- $servers := lookup "apps/v1" "StatefulSet" $.Release.Namespace (printf "%s-%s" $.Release.Name $role) }}
{{- $protocol := index $.Chart.Annotations "cairn/protocol" }}
{{- if and $.Values.servers.enabled $servers (ne (dig "metadata" "annotations" "cairn/protocol" "" $servers) $protocol) }}
{{- fail (printf "the running servers do not speak the protocol %[1]s of this release, so they must all stop first. Stop the pods that use volumes, run `kubectl -n %[2]s delete statefulset %[3]s-meta %[3]s-chunk --cascade=foreground`, which keeps the data, and upgrade again. See docs/kubernetes.md" $protocol $.Release.Namespace $.Release.Name) }}
{{- end }}
{{- end }}

{{- if .Release.IsInstall }}
{{- $label := "pod-security.kubernetes.io/enforce" }}
{{- $level := dig "metadata" "labels" $label "privileged" (lookup "v1" "Namespace" "" .Release.Namespace) }}
{{- if ne $level "privileged" }}
{{- fail (printf "the namespace %s has the label %s=%s, which forbids Cairn's pods. Install into the namespace of deploy/helm/namespace.yaml" .Release.Namespace $label $level) }}
{{- end }}
{{- end }}
