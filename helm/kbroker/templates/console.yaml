{{- /* The web console. It has no account: each person logs in to the brokers, or shows the token from a secret. */}}
{{- define "kbroker.consolePod" -}}
{{- $name := include "kbroker.fullname" . }}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $console := .Values.console }}
{{- $listener := $plan.listeners.client }}
{{- $registry := $plan.registry -}}
metadata:
  labels:
    {{- /* The brokers' NetworkPolicy admits clients by this label. */}}
    {{- merge (dict (print $name "-client") "true") (include "kbroker.podLabels" (list . "console") | fromYaml) | toYaml | nindent 4 }}
spec:
  {{- include "kbroker.pod" (list . "console") | nindent 2 }}
  containers:
    - name: console
      {{- include ($registry.enabled | ternary "kbroker.fullContainer" "kbroker.container") . | nindent 6 }}
      command:
        - kbroker
        - console
        - --bootstrap-server={{ include "kbroker.serviceHost" . }}:9092
        {{- if $listener.tls }}
        - --ca=/mnt/authority/ca.crt
        {{- end }}
        - --listen=0.0.0.0
        - --behind-proxy
        - {{ print "--url=" ($console.url | default "http://localhost:9088") | quote }}
        {{- if $console.readOnly }}
        - --read-only
        {{- end }}
        {{- if $registry.enabled }}
        - --schema-registry={{ $registry.url }}
        {{- end }}
        {{- if $registry.logins }}
        - --command-config=/mnt/registry/console.properties
        {{- end }}
      env:
        - name: KBROKER_CONSOLE_TOKEN
          valueFrom:
            secretKeyRef: {name: {{ $console.tokenSecret | default $plan.secrets.console | quote }}, key: token}
      ports:
        - {name: http, containerPort: 9088}
      readinessProbe:
        tcpSocket: {port: http}
        periodSeconds: 5
      resources: {{- $console.resources | default dict | toYaml | nindent 8 }}
      {{- if or $listener.tls $registry.logins }}
      volumeMounts:
        {{- if $listener.tls }}
        - {name: authority, mountPath: /mnt/authority, readOnly: true}
        {{- end }}
        {{- if $registry.logins }}
        - {name: registry, mountPath: /mnt/registry, readOnly: true}
        {{- end }}
  volumes:
    {{- if $listener.tls }}
    - name: authority
      secret:
        secretName: {{ quote $listener.authority.secret }}
        items: [{key: {{ $listener.authority.key }}, path: ca.crt}]
    {{- end }}
    {{- if $registry.logins }}
    - name: registry
      projected:
        sources:
          - configMap:
              name: {{ $name }}-registry
              items: [{key: console.properties, path: console.properties}]
          - secret:
              name: {{ quote $plan.signer }}
              items: [{key: tls.crt, path: ca.crt}]
    {{- end }}
      {{- end }}
{{- end }}

{{- if (.Values.console).enabled }}
{{- $listener := (include "kbroker.plan" . | fromYaml).listeners.client }}
{{- if and $listener.tls (eq $listener.sslClientAuth "required") }}
{{- fail "console.enabled: the console has no client certificate, and listeners.client.sslClientAuth is required. Use SASL_SSL without client certificates, or run `kbroker console` with your own certificate" }}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "kbroker.metadata" (list . "-console" (dict "app.kubernetes.io/component" "console")) | nindent 2 }}
spec:
  {{- /* Logins are in the memory of one process. */}}
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "kbroker.selector" (list . "console") | nindent 6 }}
  template:
    {{- include "kbroker.patched" (list . "console" (include "kbroker.consolePod" .)) | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "kbroker.metadata" (list . "-console" (dict "app.kubernetes.io/component" "console")) | nindent 2 }}
spec:
  selector: {{- include "kbroker.selector" (list . "console") | nindent 4 }}
  ports:
    - {name: http, port: 9088, targetPort: http}
{{- end }}
