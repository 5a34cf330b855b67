{{/* The broker options that the chart sets for all pods. */}}
{{- define "kbroker.options" -}}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $addresses := list }}
{{- $protocols := list }}
{{- range $name, $_ := $plan.ports }}
  {{- $addresses = append $addresses (printf "%s://:%d" (upper $name) (int .port)) }}
  {{- $protocols = append $protocols (printf "%s:%s" (upper $name) .protocol) }}
{{- end -}}
listeners: {{ join "," $addresses }}
listener.security.protocol.map: {{ join "," $protocols }}
# The root of a volume may hold lost+found.
log.dirs: /var/lib/kafka/data/logs
# No host means every address of IPv4 and IPv6.
kbroker.admin.host: ""
kbroker.admin.port: "9404"
{{- range list "cluster" "tls" "sasl" "auth" }}
{{ include (printf "kbroker.%sOptions" .) $ }}
{{- end }}
{{- end }}

{{- define "kbroker.clusterOptions" -}}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- if $plan.links }}
{{- $listener := include "kbroker.linkListener" (first $plan.links) }}
inter.broker.listener.name: {{ upper $listener }}
kbroker.cluster.seed: {{ include "kbroker.podDomain" . }}:{{ (get $plan.ports $listener).port }}
kbroker.cluster.voter.count: {{ quote $plan.voters }}
{{- range rest $plan.links }}
kbroker.cluster.listeners: {{ include "kbroker.linkListener" . | upper }}
{{- end }}
{{- else }}
inter.broker.listener.name: CLIENT
{{- end }}
{{- end }}

{{- define "kbroker.tlsOptions" -}}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $keystores := dict }}
{{- range $name, $_ := $plan.listeners }}
{{- if .tls }}
listener.name.{{ $name }}.ssl.client.auth: {{ .sslClientAuth }}
{{- $_ := set $keystores (empty .certificate | ternary "" (printf "listener.name.%s." $name)) .volume }}
{{- end }}
{{- end }}
{{- range $prefix, $volume := $keystores }}
{{ $prefix }}ssl.keystore.type: PEM
{{ $prefix }}ssl.keystore.location: /mnt/{{ $volume }}
{{- end }}
{{- if $plan.clientAuthority }}
ssl.truststore.type: PEM
ssl.truststore.location: /mnt/client-authority/ca.crt
{{- end }}
{{- if has "SSL" $plan.links }}
listener.name.internal.ssl.client.auth: required
listener.name.internal.ssl.keystore.type: PEM
listener.name.internal.ssl.keystore.location: /mnt/pod
listener.name.internal.ssl.truststore.type: PEM
# A copy: if the secret is replaced by accident, the pods that run still trust each other.
listener.name.internal.ssl.truststore.location: /mnt/pod/ca.crt
{{- end }}
{{- end }}

{{- define "kbroker.saslOptions" -}}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- with $plan.mechanisms }}
sasl.enabled.mechanisms: {{ join "," . }}
{{- end }}
{{- if $plan.usersSecret }}
kbroker.sasl.users.file: /mnt/users
{{- end }}
{{- if has "OAUTHBEARER" $plan.mechanisms }}
{{- $oauth := $plan.sasl.oauthbearer }}
sasl.oauthbearer.jwks.endpoint.url: {{ $oauth.jwksEndpointUrl | default "file:/mnt/jwks/jwks.json" | quote }}
{{- range $option, $value := dict "expected.audience" $oauth.expectedAudience "expected.issuer" $oauth.expectedIssuer "sub.claim.name" $oauth.subClaimName }}
{{- if $value }}
sasl.oauthbearer.{{ $option }}: {{ quote $value }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The principal of the chart's own clients is a super user, and no mapping rule changes it. */}}
{{- define "kbroker.authOptions" -}}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $users := $plan.auth.superUsers }}
{{- $rules := $plan.auth.principalMappingRules }}
{{- if $plan.usersSecret }}{{ $users = append $users (print "User:" $plan.sasl.adminUser) }}{{ end }}
{{- if and $plan.issuesClient (eq $plan.listeners.client.protocol "SSL") (not .Values.tls.clientSecret) }}
  {{- $subject := printf "CN=%s-client" (include "kbroker.fullname" .) }}
  {{- $users = append $users (print "User:" $subject) }}
  {{- with $rules }}{{ $rules = printf "RULE:^%s$/%s/,%s" $subject $subject . }}{{ end }}
{{- end }}
{{- with $rules }}
ssl.principal.mapping.rules: {{ quote . }}
{{- end }}
{{- if $plan.auth.authorization }}
authorizer.class.name: org.apache.kafka.metadata.authorizer.StandardAuthorizer
allow.everyone.if.no.acl.found: {{ $plan.auth.allowEveryoneIfNoAclFound | default false | quote }}
super.users: {{ uniq $users | join ";" | quote }}
{{- end }}
{{- end }}

{{/* The files that a broker's pod reads at its start. */}}
{{- define "kbroker.files" -}}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $options := dict }}
{{- if $plan.links }}{{ $options = dict "default.replication.factor" 3 }}{{ end -}}
server.properties: |
  # overrideConfiguration
  {{- range $name, $value := mergeOverwrite $options (.Values.overrideConfiguration | default dict) }}
  {{ $name }}={{ include "kbroker.text" $value | trim | replace "\\" "\\\\" | replace "\n" "\\n" | replace "\r" "\\r" }}
  {{- end }}
prepare.json: {{ dict
  "rackLabel" (and .Values.brokerRackAwareness.enabled .Values.brokerRackAwareness.topologyKey)
  "external" (and $plan.external (dict "type" $plan.external "pods" $plan.pods))
  "names" $plan.names
  | toJson | quote }}
{{ include "kbroker.scripts" (list . "start.sh" "prepare.py" "signing.py" "kube.py") }}
{{- end }}

{{/*
A change of these files restarts the pods. The addresses of brokers beyond the voters are left out, so that those can come and go
without a restart of the others.
*/}}
{{- define "kbroker.filesChecksum" -}}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $files := include "kbroker.files" . | fromYaml }}
{{- $prepare := get $files "prepare.json" | fromJson }}
{{- range $id := untilStep (int $plan.voters) (len $plan.pods) 1 }}
  {{- $_ := unset $prepare.external.pods (printf "%s-%d" (include "kbroker.fullname" $) $id) }}
{{- end }}
{{- set $files "prepare.json" $prepare | toJson | sha256sum }}
{{- end }}

{{/* Takes (list ROOT FILE...): files of the folder scripts as entries of a ConfigMap. */}}
{{- define "kbroker.scripts" -}}
{{- range rest . }}
{{ . }}: |
  {{- (first $).Files.Get (print "scripts/" .) | trim | nindent 2 }}
{{- end }}
{{- end }}
