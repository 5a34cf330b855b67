{{- /* The schema registry. It admits those whom the brokers' client listener admits: everybody, or their users. */}}
{{- define "kbroker.registryWanted" -}}
{{- $name := include "kbroker.fullname" . }}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $registry := $plan.registry }}
{{- $short := printf "%s-registry.%s" $name .Release.Namespace }}
{{- $names := concat (list (print $name "-registry") $short (print $short ".svc") $registry.host "localhost") ($registry.extraNames | default list) }}
{{- dict
  "bootstrap" (print (include "kbroker.serviceHost" .) ":9092")
  "brokers" $plan.brokers
  "names" ($registry.logins | ternary $names list)
  "principal" (and $registry.logins $plan.auth.authorization | empty | ternary "" (print "User:" $registry.user))
  | toJson }}
{{- end }}

{{- define "kbroker.registryPod" -}}
{{- $name := include "kbroker.fullname" . }}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $registry := $plan.registry }}
{{- $listener := $plan.listeners.client }}
{{- $wanted := include "kbroker.registryWanted" . | fromJson -}}
metadata:
  labels:
    {{- /* The brokers' NetworkPolicy admits clients by this label. */}}
    {{- merge (dict (print $name "-client") "true") (include "kbroker.podLabels" (list . "registry") | fromYaml) | toYaml | nindent 4 }}
  annotations:
    checksum/wanted: {{ omit $wanted "brokers" | toJson | sha256sum }}
spec:
  {{- include "kbroker.pod" (list . "registry") | nindent 2 }}
  initContainers:
    - name: prepare
      {{- include "kbroker.fullContainer" . | nindent 6 }}
      {{- include "kbroker.script" (list "registry") | nindent 6 }}
      resources: {{- toYaml $registry.resources | nindent 8 }}
      volumeMounts:
        - {name: chart, mountPath: /mnt/chart, readOnly: true}
        {{- if $registry.logins }}
        - {name: signer, mountPath: /mnt/authority, readOnly: true}
        - {name: pod, mountPath: /mnt/pod}
        {{- end }}
  containers:
    - name: registry
      {{- include "kbroker.fullContainer" . | nindent 6 }}
      {{- if $registry.logins }}
      env:
        - {name: KBROKER_PASSWORD_FILE, value: /mnt/login/password}
      {{- end }}
      command:
        - kbroker
        - registry
        - --bootstrap-server={{ $wanted.bootstrap }}
        {{- if $listener.tls }}
        - --ca=/mnt/authority/ca.crt
        {{- end }}
        - --listen=0.0.0.0
        {{- if $registry.logins }}
        - --sasl-user={{ $registry.user }}
        - --sasl-mechanism={{ without $plan.mechanisms "OAUTHBEARER" | first }}
        - --https-cert=/mnt/pod/tls.crt
        - --https-key=/mnt/pod/tls.key
        {{- else }}
        - --insecure
        {{- end }}
      ports:
        - {name: api, containerPort: 8081}
      readinessProbe:
        httpGet: {path: /health, port: api, scheme: {{ $registry.logins | ternary "HTTPS" "HTTP" }}}
        periodSeconds: 2
        timeoutSeconds: 5
      lifecycle:
        {{- /* The service stops sending requests a moment after the pod's deletion. */}}
        preStop:
          exec: {command: [sleep, {{ quote .Values.drainSeconds }}]}
      resources: {{- toYaml $registry.resources | nindent 8 }}
      volumeMounts:
        {{- if $listener.tls }}
        - {name: authority, mountPath: /mnt/authority, readOnly: true}
        {{- end }}
        {{- if $registry.logins }}
        - {name: login, mountPath: /mnt/login, readOnly: true}
        - {name: pod, mountPath: /mnt/pod, readOnly: true}
        {{- end }}
  volumes:
    {{- include "kbroker.clientVolume" (list . (print $name "-registry") false) | nindent 4 }}
    {{- if $listener.tls }}
    - name: authority
      secret:
        secretName: {{ quote $listener.authority.secret }}
        items: [{key: {{ $listener.authority.key }}, path: ca.crt}]
    {{- end }}
    {{- if $registry.logins }}
    - name: login
      secret:
        secretName: {{ quote $plan.usersSecret }}
        items: [{key: {{ $registry.user }}, path: password}]
    - name: signer
      secret: {secretName: {{ quote $plan.signer }}}
    - name: pod
      emptyDir: {medium: Memory, sizeLimit: 1Mi}
    {{- end }}
{{- end }}

{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $registry := $plan.registry }}
{{- if $registry.enabled }}
{{- $listener := $plan.listeners.client }}
{{- $component := dict "app.kubernetes.io/component" "registry" }}
{{- if and $listener.tls (eq $listener.sslClientAuth "required") }}
{{- fail "schemaRegistry.enabled: the registry checks passwords, and listeners.client.sslClientAuth is required. Use SASL_SSL without client certificates, or run `kbroker registry` with your own certificate" }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kbroker.metadata" (list . "-registry" $component) | nindent 2 }}
data:
  {{- include "kbroker.clientFiles" . | nindent 2 }}
  {{- include "kbroker.scripts" (list . "registry.py" "signing.py") | nindent 2 }}
  wanted.json: {{ include "kbroker.registryWanted" . | quote }}
  console.properties: |
    basic.auth.credentials.source=SASL_INHERIT
    schema.registry.ssl.truststore.type=PEM
    schema.registry.ssl.truststore.location=/mnt/registry/ca.crt
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "kbroker.metadata" (list . "-registry" $component) | nindent 2 }}
spec:
  replicas: {{ $plan.maintenance | ternary 0 ($registry.replicaCount | default (min 2 $plan.brokers)) }}
  selector:
    matchLabels: {{- include "kbroker.selector" (list . "registry") | nindent 6 }}
  template:
    {{- include "kbroker.patched" (list . "registry" (include "kbroker.registryPod" .)) | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "kbroker.metadata" (list . "-registry" $component) | nindent 2 }}
spec:
  selector: {{- include "kbroker.selector" (list . "registry") | nindent 4 }}
  ports:
    - {name: {{ $registry.logins | ternary "https" "http" }}, port: 8081, targetPort: api}
{{- end }}
