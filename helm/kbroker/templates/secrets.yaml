{{- /*
Only with rbac.create=false, which leaves no job that could create these secrets: see scripts/credentials.py.
An upgrade by Helm keeps their content. `helm template` gives a new one each time.
*/}}
{{- $name := include "kbroker.fullname" . }}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $kept := dict "helm.sh/resource-policy" "keep" }}

{{- if and $plan.secrets.authority (not .Values.rbac.create) }}
{{- $authority := (lookup "v1" "Secret" .Release.Namespace $plan.signer).data }}
{{- if not $authority }}
  {{- $new := genCA (print $name " authority") 3650 }}
  {{- $authority = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "kbroker.metadata" (list . "-ca" dict $kept) | nindent 2 }}
type: kubernetes.io/tls
data: {{- toYaml $authority | nindent 2 }}
{{- if $plan.secrets.client }}
{{- $trusted := get $authority "tls.crt" }}
{{- $client := (lookup "v1" "Secret" .Release.Namespace (print $name "-client")).data | default dict }}
{{- if ne (get $client "ca.crt") $trusted }}
  {{- $new := genSignedCert (print $name "-client") nil nil 3650 (buildCustomCert $trusted (get $authority "tls.key")) }}
  {{- $client = dict "ca.crt" $trusted "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "kbroker.metadata" (list . "-client") | nindent 2 }}
type: kubernetes.io/tls
data: {{- toYaml $client | nindent 2 }}
{{- end }}
{{- end }}

{{- if and $plan.secrets.users (not .Values.rbac.create) }}
{{- $before := (lookup "v1" "Secret" .Release.Namespace $plan.usersSecret).data | default dict }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "kbroker.metadata" (list . "-users" dict $kept) | nindent 2 }}
data:
  {{- range $plan.secrets.userNames }}
  {{ quote . }}: {{ get $before . | default (randAlphaNum 32 | b64enc) }}
  {{- end }}
{{- end }}

{{- if and $plan.secrets.console (not .Values.rbac.create) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "kbroker.metadata" (list . "-console" dict $kept) | nindent 2 }}
data:
  token: {{ ((lookup "v1" "Secret" .Release.Namespace $plan.secrets.console).data).token | default (randAlphaNum 32 | b64enc) }}
{{- end }}
