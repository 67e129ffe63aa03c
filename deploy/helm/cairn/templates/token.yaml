{{- $sources := compact (list .Values.token .Values.tokenSecret .Values.servers.enabled) }}
{{- if ne (len $sources) 1 }}
{{- fail "set exactly one of token, tokenSecret (for an existing cluster) and servers.enabled (for a new cluster)" }}
{{- end }}
{{- if and .Values.nodeToken (not .Values.token) }}
{{- fail "nodeToken has no effect without token: set both, or remove nodeToken" }}
{{- end }}
{{- range compact (list .Values.token .Values.nodeToken) }}
{{- if not (contains "cairn1-" (toString .)) }}
{{- fail "a token begins with cairn1-. Create one with: cairnctl token create --for mount --folder /volumes --manage" }}
{{- end }}
{{- end }}
{{- if .Values.token }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "cairn.metadata" (list . "token") | nindent 2 }}
data:
  controller: {{ .Values.token | b64enc }}
  node: {{ .Values.nodeToken | default .Values.token | b64enc }}
{{- end }}
