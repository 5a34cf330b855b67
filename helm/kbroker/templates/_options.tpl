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
{{- /* The broker's default fits the default grace period. A longer one gives a clean stop more time. */}}
{{- $stopSeconds := sub (int .Values.terminationGracePeriodSeconds) (add (int .Values.drainSeconds) 5) }}
{{- $ownStop := or (hasKey (.Values.overrideConfiguration | default dict) "kbroker.stop.timeout.ms") (toJson .Values.extraEnvVars | contains "KBROKER_STOP_TIMEOUT_MS") }}
{{- if and (gt (int .Values.terminationGracePeriodSeconds) 60) (gt $stopSeconds 50) (not $ownStop) }}
kbroker.stop.timeout.ms: {{ mul $stopSeconds 1000 | quote }}
{{- end }}
{{- $ownNotice := or (hasKey (.Values.overrideConfiguration | default dict) "kbroker.stop.notice.ms") (toJson .Values.extraEnvVars | contains "KBROKER_STOP_NOTICE_MS") }}
{{- $noticeSeconds := include "kbroker.noticeSecondsMax" . | int }}
{{- if and (lt $noticeSeconds 6) (not $ownNotice) }}
kbroker.stop.notice.ms: {{ mul $noticeSeconds 1000 | quote }}
{{- end }}
{{- range list "cluster" "tls" "sasl" "auth" "bucket" }}
{{ include (printf "kbroker.%sOptions" .) $ }}
{{- end }}
{{- end }}

{{/* The longest wait for consumers that leaves 10 s for a clean stop. It is never added to the wait for a restore point. */}}
{{- define "kbroker.noticeSecondsMax" -}}
{{ sub (int .Values.terminationGracePeriodSeconds) (add (int .Values.drainSeconds) 10) | max 0 }}
{{- end }}

{{- define "kbroker.clusterOptions" -}}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $listener := include "kbroker.linkListener" (first $plan.links) }}
inter.broker.listener.name: {{ upper $listener }}
kbroker.cluster.seed: {{ include "kbroker.podDomain" . }}:{{ (get $plan.ports $listener).port }}
kbroker.cluster.open: "true"
{{- range rest $plan.links }}
kbroker.cluster.listeners: {{ include "kbroker.linkListener" . | upper }}
{{- end }}
{{- $ownFactor := pick (.Values.overrideConfiguration | default dict) "default.replication.factor" "kbroker.default.replication.factor.max" }}
{{- if not (or $ownFactor (toJson .Values.extraEnvVars | contains "DEFAULT_REPLICATION_FACTOR")) }}
kbroker.default.replication.factor.max: "3"
{{- end }}
{{- end }}

{{- define "kbroker.bucketOptions" -}}
{{- $bucket := .Values.bucket | default dict }}
{{- range $option, $value := dict "bucket.url" $bucket.url "restore.url" $bucket.restoreFrom "restore.at" $bucket.restoreAt }}
{{- with $value }}
kbroker.{{ $option }}: {{ quote . }}
{{- end }}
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

{{/*
Takes (list ROOT INSTALLED BROKERS). Not empty if the preflight job cannot compare the retention with that of the volumes' last start.

That is so without the job, and after an install on existing claims until every broker has accepted the values. A ready broker
has accepted them, unless its retention is suspended.
*/}}
{{- define "kbroker.omitsDefaults" -}}
{{- $root := first . }}
{{- $installed := index . 1 }}
{{- $name := include "kbroker.fullname" $root }}
{{- if not $root.Values.rbac.create }}true
{{- else if not $installed }}
  {{- range until (last .) }}
    {{- if lookup "v1" "PersistentVolumeClaim" $root.Release.Namespace (printf "data-%s-%d" $name .) }}true{{ end }}
  {{- end }}
{{- else if $installed.omitsDefaults }}
  {{- $set := lookup "apps/v1" "StatefulSet" $root.Release.Namespace $name }}
  {{- $isSuspended := dig "spec" "template" dict $set | toJson | regexMatch "(?i)retention[._]suspended" }}
  {{- if or $isSuspended (lt (dig "status" "readyReplicas" 0 $set | int) (int $installed.brokers)) }}true{{ end }}
{{- end }}
{{- end }}

{{/*
The brokers' server.properties. It is in a ConfigMap that is named by its hash, so a pod keeps the one of its template.

A broker refuses to start without a retention option of its last start, unless another option has a new value. So that a rollback
or a confirmed upgrade starts, the file states the defaults, and leaves out a retention that another one overrides.
With omitsDefaults, the broker's refusal is the only check, so it stays in effect. scripts/options.py reads the comments.
*/}}
{{- define "kbroker.properties" -}}
{{- $options := .Values.overrideConfiguration | default dict }}
{{- $variables := toJson (list .Values.extraEnvVars (.Values.podPatches).broker) }}
{{- $omits := (include "kbroker.plan" . | fromYaml).omitsDefaults }}
{{- $ages := list }}
{{- range list "log.retention.ms" "log.retention.minutes" "log.retention.hours" }}
  {{- if hasKey $options . }}{{ $ages = append $ages . }}{{ end }}
{{- end -}}
# overrideConfiguration
{{- range $name, $value := $options }}
{{ if and $.Values.rbac.create (has $name (rest $ages)) }}# overridden: {{ end }}{{ $name }}={{ include "kbroker.text" $value | trim | replace "\\" "\\\\" | replace "\n" "\\n" | replace "\r" "\\r" }}
{{- end }}
{{- if .Values.rbac.create }}
# The chart's defaults
{{- if not (or $omits $ages (regexMatch "LOG_RETENTION_(MS|MINUTES|HOURS)" $variables)) }}
log.retention.hours=168
{{- end }}
{{- if not (or $omits (hasKey $options "log.cleanup.policy") (contains "LOG_CLEANUP_POLICY" $variables)) }}
log.cleanup.policy=delete
{{- end }}
{{- end }}
{{ end }}

{{- define "kbroker.optionsHash" -}}
{{ include "kbroker.properties" . | sha256sum | trunc 9 }}
{{- end }}

{{- define "kbroker.founding" -}}
{{- $plan := include "kbroker.plan" . | fromYaml -}}
founding.sh: |
  export KAFKA_KBROKER_CLUSTER_VOTER_COUNT={{ $plan.founders }} KAFKA_KBROKER_CLUSTER_FOUNDING_BROKERS={{ $plan.brokers }}
{{- end }}

{{/* The other files that a broker's pod reads at its start. All that follows the number of brokers stands here, and not in the pod's template. */}}
{{- define "kbroker.files" -}}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- include "kbroker.founding" . }}
prepare.json: {{ dict
  "rackLabel" (and .Values.brokerRackAwareness.enabled .Values.brokerRackAwareness.topologyKey)
  "external" (and $plan.external (dict "type" $plan.external "pods" $plan.pods "waitSeconds" (dig "waitSeconds" 240 .Values.externalAccess)))
  "names" $plan.names
  | toJson | quote }}
{{ include "kbroker.scripts" (list . "start.sh" "prepare.py" "outside.py" "signing.py" "kube.py") }}
{{- end }}

{{/* A change of this hash restarts the brokers. It has these files, but for what follows the number of brokers. */}}
{{- define "kbroker.filesChecksum" -}}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $files := include "kbroker.files" . | fromYaml }}
{{- $prepare := omit (get $files "prepare.json" | fromJson) "external" }}
{{- $address := list $plan.external (get $plan.pods (print (include "kbroker.fullname" .) "-0")) $plan.readdressed }}
{{- list (omit $files "founding.sh" "prepare.json") $prepare $address | toJson | sha256sum }}
{{- end }}

{{/* Takes (list ROOT FILE...): files of the folder scripts as entries of a ConfigMap. */}}
{{- define "kbroker.scripts" -}}
{{- range rest . }}
{{ . }}: |
  {{- (first $).Files.Get (print "scripts/" .) | trim | nindent 2 }}
{{- end }}
{{- end }}
