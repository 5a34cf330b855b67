{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- if and $plan.usersSecret (not $plan.sasl.existingSecret) }}
{{- /* Upgrades keep the passwords. */}}
{{- $before := (lookup "v1" "Secret" .Release.Namespace $plan.usersSecret).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "kbroker.metadata" (list . "-users") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{- range prepend $plan.sasl.client.users $plan.sasl.adminUser | uniq }}
  {{ quote . }}: {{ get $before . | default (randAlphaNum 32 | b64enc) }}
  {{- end }}
{{- end }}
