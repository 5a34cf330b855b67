{{- define "kbroker.fromClients" }}
{{- $admits := (include "kbroker.plan" . | fromYaml).network.admits }}
{{- if ne $admits "all" }}
from:
  {{- if eq $admits "namespace" }}
  - podSelector: {}
  {{- else }}
  - podSelector:
      matchLabels: { {{- include "kbroker.fullname" . }}-client: "true"}
  {{- range list "broker" "client" }}
  - podSelector:
      matchLabels: {{- include "kbroker.selector" (list $ .) | nindent 8 }}
  {{- end }}
  {{- end }}
  {{- with .Values.networkPolicy.clientsFrom }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}
{{- end }}

{{- $policy := .Values.networkPolicy }}
{{- if $policy.enabled }}
{{- $plan := include "kbroker.plan" . | fromYaml }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "kbroker.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "kbroker.selector" (list . "broker") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 9092}]
      {{- include "kbroker.fromClients" . | indent 6 }}
    {{- if $plan.external }}
    - ports: [{port: 9094}]
      {{- if eq $plan.external "SharedLoadBalancer" }}
      from:
        - podSelector:
            matchLabels: {{- include "kbroker.selector" (list . "router") | nindent 14 }}
      {{- end }}
    {{- end }}
    {{- range omit $plan.ports "client" "external" }}
    - ports: [{port: {{ .port }}}]
      from:
        - podSelector:
            matchLabels: {{- include "kbroker.selector" (list $ "broker") | nindent 14 }}
    {{- end }}
    - ports: [{port: 9404}]
      {{- with $policy.metricsFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- $ports := dict }}
{{- if $plan.registry.enabled }}{{ $_ := set $ports "registry" 8081 }}{{ end }}
{{- /* An open console has no policy, because one would open a namespace that denies all ingress. */}}
{{- if and (.Values.console).enabled (ne $plan.network.admits "all") (not $plan.network.openConsole) }}
  {{- $_ := set $ports "console" 9088 }}
{{- end }}
{{- range $part, $port := $ports }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "kbroker.metadata" (list $ (print "-" $part)) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "kbroker.selector" (list $ $part) | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: {{ $port }}}]
      {{- include "kbroker.fromClients" $ | indent 6 }}
{{- end }}
{{- end }}
