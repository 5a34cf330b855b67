{{- /* Refuses values that contradict each other. values.schema.json checks each value alone. */}}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $service := .Values.externalAccess.service }}
{{- $tls := .Values.tls }}
{{- $brokers := int $plan.brokers }}

{{- if eq $brokers 2 }}
  {{- fail "replicaCount must be 1, or at least 3. A cluster of two brokers cannot survive the loss of either" }}
{{- end }}
{{- with and (not .Values.forceUpgrade) (gt $brokers 1) $plan.installed }}
  {{- /* scripts/preflight.py repeats these two for rollbacks and for Argo CD. */}}
  {{- $accepts := .accepts | default .links }}
  {{- if not $accepts }}
    {{- fail "brokers cannot join a single broker that was installed by an earlier chart. Upgrade with replicaCount=1 first, and then raise it" }}
  {{- end }}
  {{- if not (and (has (first $plan.links) $accepts) (has (first $accepts) $plan.links)) }}
    {{- fail "changing listeners.interbroker.protocol requires three upgrades. First set listeners.interbroker.acceptBoth=true, then change the protocol, and then set acceptBoth=false" }}
  {{- end }}
{{- end }}
{{- if and (lt $brokers (int $plan.installed.brokers)) (not .Values.rbac.create) (not .Values.forceUpgrade) }}
  {{- fail "with rbac.create=false, the chart cannot move replicas off the brokers that are being removed. Run `kbroker cluster remove` for them, and set forceUpgrade=true" }}
{{- end }}
{{- if and $plan.maintenance (not .Values.persistence.enabled) }}
  {{- fail "maintenance.enabled would delete the records along with the pods. It requires persistence.enabled=true" }}
{{- end }}

{{- if eq $plan.external "SharedLoadBalancer" }}
  {{- if not $service.domain }}
    {{- fail "externalAccess.service.domain is missing. A SharedLoadBalancer identifies each broker by its host name, broker-N.DOMAIN" }}
  {{- end }}
  {{- if $service.brokerAnnotations }}
    {{- fail "externalAccess.service.brokerAnnotations has no effect on a SharedLoadBalancer. Use externalAccess.service.annotations instead" }}
  {{- end }}
  {{- if not $plan.listeners.external.tls }}
    {{- fail "listeners.external.protocol must be SSL or SASL_SSL, because a SharedLoadBalancer routes by the TLS server name" }}
  {{- end }}
{{- end }}
{{- if eq $plan.external "NodePort" }}
  {{- if and $service.nodePorts (lt (len $service.nodePorts) $brokers) }}
    {{- fail (printf "externalAccess.service.nodePorts needs one port for each broker (%d in total)" $brokers) }}
  {{- end }}
  {{- range list "loadBalancerIPs" "loadBalancerSourceRanges" "loadBalancerClass" }}
    {{- if get $service . }}
      {{- fail (printf "externalAccess.service.%s has no effect on a NodePort. Remove it, or change the type" .) }}
    {{- end }}
  {{- end }}
{{- else if $plan.external }}
  {{- $balancers := eq $plan.external "LoadBalancer" | ternary $brokers 1 }}
  {{- if and $service.loadBalancerIPs (or (lt (len $service.loadBalancerIPs) $balancers) (and (ne $plan.external "LoadBalancer") (gt (len $service.loadBalancerIPs) 1))) }}
    {{- fail (printf "externalAccess.service.loadBalancerIPs needs one address for each load balancer (%d in total)" $balancers) }}
  {{- end }}
  {{- if $service.nodePorts }}
    {{- fail "externalAccess.service.nodePorts needs externalAccess.service.type=NodePort" }}
  {{- end }}
  {{- if regexMatch "^[0-9.]+$" ($service.domain | default "") }}
    {{- fail "externalAccess.service.domain must be a DNS name. Put load balancer addresses in loadBalancerIPs" }}
  {{- end }}
{{- end }}

{{- if and $tls.existingSecret $tls.certManager.enabled }}
  {{- fail "tls.existingSecret and tls.certManager.enabled both provide the brokers' certificate. Choose one" }}
{{- end }}
{{- $takesCommon := false }}
{{- range $listener, $_ := $plan.listeners }}
  {{- $takesCommon = or $takesCommon (and .tls (not .certificate)) }}
  {{- if and .certificate (not .tls) }}
    {{- fail (printf "listeners.%s.certificate needs listeners.%s.protocol=SSL or SASL_SSL" $listener $listener) }}
  {{- end }}
  {{- if and .certificate (ne 1 (len (pick .certificate "fromAuthority" "existingSecret" "issuerRef"))) }}
    {{- fail (printf "listeners.%s.certificate needs exactly one of fromAuthority, existingSecret and issuerRef. Set the others to null" $listener) }}
  {{- end }}
{{- end }}
{{- if and (or $tls.existingSecret $tls.certManager.enabled) (not $takesCommon) }}
  {{- fail "tls provides a certificate that no listener uses. Set listeners.client.protocol=SSL or externalAccess.enabled=true, and do not set `certificate` on that listener" }}
{{- end }}
{{- if and $tls.certManager.enabled (not $tls.certManager.issuerRef.name) }}
  {{- fail "tls.certManager.issuerRef.name is missing. Specify the issuer of the brokers' certificate" }}
{{- end }}
{{- if and (eq $plan.issuesClient "certManager") (contains "Cluster" (toString $tls.certManager.issuerRef.kind)) (not $tls.certManager.trustAllClients) }}
  {{- $options := .Values.overrideConfiguration | default dict }}
  {{- $hasAuthorizer := or $plan.auth.authorization (get $options "authorizer.class.name") (toJson .Values.extraEnvVars | contains "KAFKA_AUTHORIZER_CLASS_NAME") }}
  {{- $allowsEveryone := or (and $plan.auth.authorization $plan.auth.allowEveryoneIfNoAclFound) (eq "true" (get $options "allow.everyone.if.no.acl.found" | toString | lower)) }}
  {{- range $listener, $_ := $plan.listeners }}
    {{- if and .authenticates (not .sasl) (or (not $hasAuthorizer) $allowsEveryone) }}
      {{- fail (printf "every certificate from the %s %s would have full access to listeners.%s. To accept that, and to keep the access of a running release, set tls.certManager.trustAllClients=true. To restrict access, set tls.clientCASecret, or set auth.authorization=true without allowEveryoneIfNoAclFound" $tls.certManager.issuerRef.kind $tls.certManager.issuerRef.name $listener) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range $plan.pods }}
  {{- $listener := $plan.listeners.external }}
  {{- if and $listener.tls (not .host) (empty $listener.certificate | ternary $tls.certManager.enabled ($listener.certificate).issuerRef) }}
    {{- fail "externalAccess.service.domain or loadBalancerIPs is missing. cert-manager needs the host names before the brokers start" }}
  {{- end }}
{{- end }}
{{- with $plan.listeners.client }}
  {{- if and (not .tls) (ne .sslClientAuth "none") }}
    {{- fail "listeners.client.sslClientAuth needs listeners.client.protocol=SSL or SASL_SSL" }}
  {{- end }}
  {{- if and (eq .sslClientAuth "required") (not $plan.issuesClient) (not $tls.clientSecret) }}
    {{- fail "tls.clientSecret is missing. Provisioning and `helm test` need a certificate from the clients' CA" }}
  {{- end }}
  {{- if and .sasl (not $plan.usersSecret) }}
    {{- fail "sasl.enabledMechanisms needs SCRAM or PLAIN in addition to OAUTHBEARER, because provisioning and `helm test` log in with a password" }}
  {{- end }}
  {{- if and $plan.auth.authorization (not .authenticates) (not $plan.auth.allowEveryoneIfNoAclFound) (not (has "User:ANONYMOUS" $plan.auth.superUsers)) }}
    {{- fail "auth.authorization would deny every client inside Kubernetes. Set listeners.client.protocol=SASL_SSL, or trust them all with User:ANONYMOUS in auth.superUsers" }}
  {{- end }}
{{- end }}

{{- if and $plan.registry.enabled .Values.image.digest (not ($plan.registry.image).digest) (not ($plan.registry.image).tag) }}
  {{- fail "schemaRegistry.image.digest is missing. The registry needs the Dockerfile's `full` target, so it does not use image.digest" }}
{{- end }}

{{- with .Values.bucket }}
  {{- range $name, $url := pick . "url" "restoreFrom" }}
    {{- if and $url (not (regexMatch "^((gs|s3|az)://[^/@:?][^@:?]*|file:///.+)$" $url)) }}
      {{- fail (printf "bucket.%s must be gs://BUCKET/PREFIX, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///FOLDER. Put keys and endpoints in bucket.existingSecret" $name) }}
    {{- end }}
  {{- end }}
  {{- if and .restoreAt (not .restoreFrom) }}
    {{- fail "bucket.restoreAt needs bucket.restoreFrom" }}
  {{- end }}
  {{- if and .url .restoreFrom }}
    {{- $target := print (trimSuffix "/" .url) "/" }}
    {{- $source := print (trimSuffix "/" .restoreFrom) "/" }}
    {{- if or (hasPrefix $target $source) (hasPrefix $source $target) }}
      {{- fail "a restore never writes to its source. Set bucket.url to a prefix that does not overlap bucket.restoreFrom" }}
    {{- end }}
  {{- end }}
{{- end }}

{{- $oauth := $plan.sasl.oauthbearer }}
{{- if and (not $plan.mechanisms) (or $plan.sasl.client.users $plan.sasl.existingSecret) }}
  {{- fail "sasl defines users, but no listener uses SASL. Set listeners.client.protocol or listeners.external.protocol to SASL_SSL" }}
{{- end }}
{{- if and $plan.sasl.client.users $plan.sasl.existingSecret }}
  {{- fail "sasl.client.users and sasl.existingSecret both define the users. Choose one" }}
{{- end }}
{{- if has "OAUTHBEARER" $plan.mechanisms }}
  {{- if eq (empty $oauth.jwksEndpointUrl) (empty $oauth.jwksSecret) }}
    {{- fail "sasl.oauthbearer needs the identity provider's keys. Set one of jwksEndpointUrl and jwksSecret" }}
  {{- end }}
  {{- if not $oauth.expectedAudience }}
    {{- fail "sasl.oauthbearer.expectedAudience is missing. Specify the audience of the tokens that are meant for this cluster" }}
  {{- end }}
{{- else if or $oauth.jwksEndpointUrl $oauth.jwksSecret }}
  {{- fail "sasl.oauthbearer has no effect. It requires OAUTHBEARER in sasl.enabledMechanisms, and a listener with SASL_SSL" }}
{{- end }}
{{- if and (not $plan.auth.authorization) (or $plan.auth.superUsers .Values.provisioning.acls) }}
  {{- fail "auth.superUsers and provisioning.acls have no effect without auth.authorization=true" }}
{{- end }}

{{- $owned := concat (omit (include "kbroker.options" . | fromYaml) "kbroker.cluster.open" | keys) (list "node.id" "broker.id" "log.dir" "advertised.listeners" "ssl.client.auth" "kbroker.cluster.voters" "kbroker.cluster.voter.count" "kbroker.cluster.founding.brokers") }}
{{- if .Values.brokerRackAwareness.enabled }}{{ $owned = append $owned "broker.rack" }}{{ end }}
{{- range $option, $_ := .Values.overrideConfiguration }}
  {{- if regexMatch `(password|ssl\.keystore\.key|jaas\.config|sasl\.users)$` $option }}
    {{- fail (printf "overrideConfiguration.%s would put a secret into a ConfigMap. Set it in extraEnvVars as KAFKA_%s, with a secretKeyRef" $option (upper $option | replace "_" "__" | replace "-" "___" | replace "." "_")) }}
  {{- end }}
  {{- if has $option $owned }}
    {{- fail (printf "overrideConfiguration.%s is set by the chart. Remove it, and see the values voterCount, listeners, externalAccess, tls, sasl, auth and persistence" $option) }}
  {{- end }}
{{- end }}

{{- $seen := dict }}
{{- range .Values.provisioning.topics }}
  {{- if hasKey $seen .name }}
    {{- fail (printf "provisioning.topics lists %s twice. Remove one" .name) }}
  {{- end }}
  {{- $_ := set $seen .name true }}
  {{- if gt (int .replicationFactor) $brokers }}
    {{- fail (printf "provisioning.topics: the replicationFactor of %s must not exceed replicaCount, %d" .name $brokers) }}
  {{- end }}
{{- end }}

{{- if ge (int .Values.drainSeconds) (int .Values.terminationGracePeriodSeconds) }}
  {{- fail "drainSeconds must be below terminationGracePeriodSeconds, because the broker needs the remaining time to stop cleanly" }}
{{- end }}
