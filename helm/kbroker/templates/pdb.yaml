{{- if .Values.pdb.create }}
{{- $budgets := dict "broker" .Values.pdb.maxUnavailable }}
{{- if eq (include "kbroker.plan" . | fromYaml).external "SharedLoadBalancer" }}{{ $_ := set $budgets "router" 1 }}{{ end }}
{{- if (.Values.schemaRegistry).enabled }}{{ $_ := set $budgets "registry" 1 }}{{ end }}
{{- range $component, $unavailable := $budgets }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "kbroker.metadata" (list $ (print "-" $component)) | nindent 2 }}
spec:
  maxUnavailable: {{ $unavailable }}
  selector:
    matchLabels: {{- include "kbroker.selector" (list $ $component) | nindent 6 }}
{{- end }}
{{- end }}
