{{- /* The pod of `helm test`: see scripts/verify.py. Its rights are no hooks, because `helm test --logs` takes each hook for a pod. */}}
{{- define "kbroker.testFiles" -}}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $external := dict }}
{{- with $plan.listeners.external }}
  {{- $external = merge (pick . "protocol" "sslClientAuth") (dict
    "type" $plan.external
    "port" $.Values.externalAccess.service.port
    "domain" $.Values.externalAccess.service.domain
    "reachableFromPods" (dig "reachableFromPods" true $.Values.externalAccess)
    "mechanism" (without $plan.mechanisms "OAUTHBEARER" | first)
    "user" $plan.sasl.adminUser) }}
{{- end }}
{{- $parts := list }}
{{- if $plan.registry.enabled }}{{ $parts = append $parts (print "--schema-registry=" $plan.registry.url) }}{{ end }}
{{- if (.Values.console).enabled }}
  {{- /* The console answers only to its public name, and to localhost. */}}
  {{- $host := printf "%s-console.%s.svc.%s" (include "kbroker.fullname" .) .Release.Namespace .Values.clusterDomain }}
  {{- $parts = concat $parts (list "--console=http://localhost:9088" (printf "--connect-to=localhost:9088=%s:9088" $host)) }}
{{- end }}
{{- include "kbroker.scripts" (list . "verify.py" "findings.py" "spread.py") }}
{{- if $external }}{{ include "kbroker.scripts" (list . "external.py" "outside.py") }}{{ end }}
verify.json: {{ dict
  "name" (include "kbroker.fullname" .)
  "external" $external
  "parts" $parts
  "bucket" (.Values.bucket).url
  "authorization" ($plan.auth.authorization | default false)
  "needsThreeZones" (eq (toString .Values.zoneSpreadPreset) "hard")
  | toJson | quote }}
{{- end }}

{{- $name := include "kbroker.fullname" . }}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $own := print $name "-test" }}

{{- $files := list }}
{{- with $plan.listeners.external }}
  {{- if .sasl }}{{ $files = append $files (list $plan.usersSecret $plan.sasl.adminUser "password") }}{{ end }}
  {{- if .tls }}
    {{- $files = concat $files (list (list .authority.secret .authority.key "ca.crt") (list .secret "tls.crt" "broker.crt")) }}
  {{- end }}
  {{- if and .tls (ne .sslClientAuth "none") }}
    {{- $secret := $.Values.tls.clientSecret | default (and $plan.issuesClient (print $name "-client")) }}
    {{- $files = concat $files (list (list $secret "tls.crt" "tls.crt") (list $secret "tls.key" "tls.key")) }}
  {{- end }}
{{- end }}
{{- if $plan.registry.logins }}{{ $files = append $files (list $plan.signer "tls.crt" "registry.crt") }}{{ end }}
{{- $sources := list }}
{{- range $files }}
  {{- if first . }}
    {{- $items := list (dict "key" (index . 1) "path" (last .)) }}
    {{- $sources = append $sources (dict "secret" (dict "name" (first .) "items" $items "optional" true)) }}
  {{- end }}
{{- end }}
{{- $spec := dict "root" . "name" "test" "command" "verify" "files" (print $name "-client") "external" $sources }}
{{- $spec = include "kbroker.clientPod" (set $spec "account" (and .Values.rbac.create $own)) | fromYaml }}
{{- $_ := set $spec "activeDeadlineSeconds" $plan.deadlineSeconds }}
{{- $pod := dict "metadata" (include "kbroker.jobMetadata" (list . "client") | fromYaml) "spec" $spec }}
{{- $pod = include "kbroker.patched" (list . "test" (toYaml $pod)) | fromYaml }}
{{- /* The pod stays, because `helm test --logs` reads it after its end. */}}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" "helm.sh/hook-output-log-policy" "hook-failed" }}
apiVersion: v1
kind: Pod
metadata:
  {{- include "kbroker.metadata" (list . "-test" $pod.metadata.labels (merge $hook ($pod.metadata.annotations | default dict))) | nindent 2 }}
spec:
  {{- toYaml $pod.spec | nindent 2 }}
{{- if .Values.rbac.create }}
{{- $services := list $name }}
{{- range $pod, $_ := $plan.pods }}{{ $services = append $services (print $pod "-external") }}{{ end }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "kbroker.metadata" (list . "-test") | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "kbroker.metadata" (list . "-test") | nindent 2 }}
rules:
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list]}
  - {apiGroups: [""], resources: [services], verbs: [get], resourceNames: {{ append $services (print $name "-external") | toJson }}}
  - {apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [{{ quote $name }}]}
  - {apiGroups: [""], resources: [pods], verbs: [patch], resourceNames: [{{ $own }}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "kbroker.metadata" (list . "-test") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $own }}}
subjects: [{kind: ServiceAccount, name: {{ $own }}, namespace: {{ quote .Release.Namespace }}}]
{{- end }}
