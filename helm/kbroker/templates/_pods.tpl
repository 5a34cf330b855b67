{{/* Parts that the chart's pods share. */}}

{{- define "kbroker.pod" -}}
{{- /* Links of a service named kafka would be variables KAFKA_*, which name broker options. */ -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets | default (.Values.global).imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ if kindIs "map" . }}{{ quote .name }}{{ else }}{{ quote . }}{{ end }}
  {{- end }}
{{- end }}
{{- range $field := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ dict $field . | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{- define "kbroker.container" -}}
{{- $image := .Values.image }}
{{- $version := print ":" (include "kbroker.text" ($image.tag | default .Chart.AppVersion)) }}
{{- with $image.digest }}{{ $version = print "@" . }}{{ end -}}
image: {{ print (list ($image.registry | default (.Values.global).imageRegistry) $image.repository | compact | join "/") $version | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: {{- toYaml .Values.containerSecurityContext | nindent 2 }}
{{- end }}

{{- define "kbroker.accountVolume" -}}
- name: account
  projected:
    sources:
      - serviceAccountToken: {path: token, expirationSeconds: 600}
      - configMap: {name: kube-root-ca.crt}
{{- end }}

{{/* Takes (list ROOT VERB): the spec of a pod that runs scripts/client.py. */}}
{{- define "kbroker.clientPod" -}}
{{- $root := first . }}
{{- $name := include "kbroker.fullname" $root }}
{{- $plan := include "kbroker.plan" $root | fromYaml }}
{{- include "kbroker.pod" $root }}
restartPolicy: Never
terminationGracePeriodSeconds: 1
containers:
  - name: {{ last . }}
    {{- include "kbroker.container" $root | nindent 4 }}
    command: [python3, /mnt/chart/client.py, {{ last . }}]
    resources: {{- toYaml $root.Values.provisioning.resources | nindent 6 }}
    volumeMounts:
      - {name: chart, mountPath: /mnt/chart, readOnly: true}
volumes:
  - name: chart
    projected:
      sources:
        - configMap: {name: {{ $name }}-client}
        {{- if $plan.listeners.client.sasl }}
        - secret:
            name: {{ quote $plan.usersSecret }}
            items: [{key: {{ quote $plan.sasl.adminUser }}, path: password}]
        {{- end }}
        {{- if $plan.listeners.client.tls }}
        - secret:
            name: {{ quote $plan.authority.secret }}
            items: [{key: {{ $plan.authority.key }}, path: ca.crt}]
        {{- if eq $plan.listeners.client.sslClientAuth "required" }}
        - secret:
            name: {{ $root.Values.tls.clientSecret | default (print $name "-client") | quote }}
            items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
        {{- end }}
        {{- end }}
{{- end }}
