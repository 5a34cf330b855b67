{{- /* The web console. It has no account: each person logs in to the brokers, or shows the token in its log. */}}
{{- $console := .Values.console | default dict }}
{{- if $console.enabled }}
{{- $name := include "kbroker.fullname" . }}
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
    metadata:
      labels:
        {{- /* The brokers' NetworkPolicy admits clients by this label. */}}
        {{- merge (dict (print $name "-client") "true") (include "kbroker.podLabels" (list . "console") | fromYaml) | toYaml | nindent 8 }}
    spec:
      {{- include "kbroker.pod" . | nindent 6 }}
      containers:
        - name: console
          {{- include "kbroker.container" . | nindent 10 }}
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
          {{- with $console.tokenSecret }}
          env:
            - name: KBROKER_CONSOLE_TOKEN
              valueFrom:
                secretKeyRef: {name: {{ quote . }}, key: token}
          {{- end }}
          ports:
            - {name: http, containerPort: 9088}
          readinessProbe:
            tcpSocket: {port: http}
            periodSeconds: 5
          resources: {{- $console.resources | default dict | toYaml | nindent 12 }}
          {{- if $listener.tls }}
          volumeMounts:
            - {name: authority, mountPath: /mnt/authority, readOnly: true}
      volumes:
        - name: authority
          secret:
            secretName: {{ quote $listener.authority.secret }}
            items: [{key: {{ $listener.authority.key }}, path: ca.crt}]
          {{- end }}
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
