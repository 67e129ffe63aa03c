{{/*
The tolerations of the servers and of the pods that manage them. A server cannot move to another node, and a node that
is short of space needs its server, so that files can be deleted.
*/}}
{{- define "cairn.serverTolerations" -}}
{{- $all := .Values.servers.tolerations | default list }}
{{- range list "disk-pressure" "memory-pressure" "pid-pressure" }}
  {{- $all = append $all (dict "key" (print "node.kubernetes.io/" .) "operator" "Exists" "effect" "NoSchedule") }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/*
The key of a taint that keeps servers off a node, if there is one. The argument is a list of the node and the
tolerations. Kubernetes' own taints describe passing states, such as that of a cordoned node, and do not count.
*/}}
{{- define "cairn.untoleratedTaint" -}}
{{- $found := "" }}
{{- range $taint := dig "spec" "taints" list (first .) }}
  {{- $isHarmless := or (eq $taint.effect "PreferNoSchedule") (hasPrefix "node.kubernetes.io/" $taint.key) }}
  {{- range last $ }}
    {{- $key := or (not .key) (eq (toString .key) $taint.key) }}
    {{- $effect := or (not .effect) (eq (toString .effect) $taint.effect) }}
    {{- $value := or (eq (toString .operator) "Exists") (eq (toString (.value | default "")) ($taint.value | default "")) }}
    {{- $isHarmless = or $isHarmless (and $key $effect $value) }}
  {{- end }}
  {{- if not $isHarmless }}{{ $found = $taint.key }}{{ end }}
{{- end }}
{{- $found }}
{{- end }}

{{/* The nodes that have the labels of one kind of server, as a JSON array. The argument is an entry of `servers`. */}}
{{- define "cairn.labelledNodes" -}}
{{- $selector := include "cairn.textMap" .nodeSelector | fromJson }}
{{- $nodes := list }}
{{- range $node := (lookup "v1" "Node" "" "").items }}
  {{- $matches := true }}
  {{- $labels := $node.metadata.labels | default dict }}
  {{- range $key, $value := $selector }}
    {{- $matches = and $matches (hasKey $labels $key) (eq (get $labels $key) $value) }}
  {{- end }}
  {{- if $matches }}
    {{- $addresses := dig "status" "addresses" list $node }}
    {{- $nodes = append $nodes (dict "name" $node.metadata.name "spec" ($node.spec | default dict) "addresses" $addresses) }}
  {{- end }}
{{- end }}
{{- toJson $nodes }}
{{- end }}

{{/* The number of servers of one kind. The argument is a list of the root context and the kind. */}}
{{- define "cairn.serverCount" -}}
{{- $servers := (first .).Values.servers }}
{{- $values := get $servers (last .) }}
{{- $nodes := include "cairn.labelledNodes" $values | fromJsonArray }}
{{- $count := int $values.count | default (len $nodes) | int }}
{{- if not $count }}
  {{- fail (printf "no node has the labels %s. Label the servers' nodes, or set servers.meta.count and servers.chunk.count" (toJson $values.nodeSelector)) }}
{{- end }}
{{- $tainted := list }}
{{- range $node := $nodes }}
  {{- with include "cairn.untoleratedTaint" (list $node ($servers.tolerations | default list)) }}
    {{- $tainted = append $tainted (printf "%s has the taint %s" $node.name .) }}
  {{- end }}
{{- end }}
{{- if and $tainted (lt (sub (len $nodes) (len $tainted)) $count) }}
  {{- fail (printf "%s, so no %s server can run there. Add the taint to servers.tolerations, or label another node instead" (join " and " $tainted) (last .)) }}
{{- end }}
{{- $count }}
{{- end }}

{{/* The replication factor: the one that is set, or the one with which the cluster was created, or the default. */}}
{{- define "cairn.replicas" -}}
{{- $admin := lookup "v1" "Secret" .Release.Namespace (printf "%s-admin" .Release.Name) }}
{{- $recorded := dig "metadata" "annotations" "cairn/replicas" "0" $admin | int }}
{{- $chunk := include "cairn.serverCount" (list . "chunk") | int }}
{{- int .Values.servers.replicas | default $recorded | default (min 3 $chunk) }}
{{- end }}

{{/*
The state of the installation: "finished", "unfinished", or "lost" if servers exist but neither their Secrets nor a job
that has yet to create them. The state is empty if Helm cannot see the Kubernetes cluster.
*/}}
{{- define "cairn.installationState" -}}
{{- $name := .Release.Name }}
{{- $namespace := .Release.Namespace }}
{{- if lookup "v1" "Secret" $namespace (print $name "-token") }}
  {{- "finished" }}
{{- else if (lookup "v1" "Node" "" "").items }}
  {{- $admin := lookup "v1" "Secret" $namespace (print $name "-admin") }}
  {{- $servers := lookup "apps/v1" "StatefulSet" $namespace (print $name "-meta") }}
  {{- if or $admin (not $servers) (include "cairn.hasUnfinishedJob" .) }}unfinished{{ else }}lost{{ end }}
{{- end }}
{{- end }}

{{- define "cairn.hasUnfinishedJob" -}}
{{- range (lookup "batch/v1" "Job" .Release.Namespace "").items }}
  {{- $labels := .metadata.labels | default dict }}
  {{- $isOwn := eq (get $labels "app.kubernetes.io/instance") $.Release.Name }}
  {{- $isInstallation := eq (get $labels "app.kubernetes.io/component") "installation" }}
  {{- if and $isOwn $isInstallation (not (dig "status" "succeeded" 0 .)) }}true{{ end }}
{{- end }}
{{- end }}

{{/* The node that has the files of an unfinished installation, if it is known. */}}
{{- define "cairn.installationNode" -}}
{{- $admin := lookup "v1" "Secret" .Release.Namespace (printf "%s-admin" .Release.Name) }}
{{- $found := dig "metadata" "annotations" "cairn/installation-node" "" $admin }}
{{- /* Release 0.3.0 records no node, but its configuration lists only that node until all servers have joined. */}}
{{- $config := dig "data" "cairn-admin.toml" "" $admin | b64dec | replace "[" "" | replace "]" "" }}
{{- $isOnly := and (not $found) (eq (len (splitList ":7001" $config)) 2) }}
{{- $names := list }}
{{- range $node := include "cairn.labelledNodes" .Values.servers.meta | fromJsonArray }}
  {{- $names = append $names $node.name }}
  {{- range $node.addresses }}
    {{- if and $isOnly (contains (printf "\"%s:7001\"" .address) $config) }}{{ $found = $node.name }}{{ end }}
  {{- end }}
{{- end }}
{{- if and $found (not (has $found $names)) }}
  {{- fail (printf "the installation began on %s and can only finish there. Label that node for a metadata server. To create a new cluster instead, run helm uninstall, and delete the Secrets %s-* and the servers' directories" $found .Release.Name) }}
{{- end }}
{{- $found }}
{{- end }}
