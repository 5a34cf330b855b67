{{/* The template of a broker's pod. Nothing in it may follow the number of brokers or of voters: a change restarts every broker. */}}
{{- define "kbroker.brokerTemplate" -}}
{{ include "kbroker.patched" (list . "broker" (include "kbroker.brokerPod" .)) }}
{{- end }}

{{- define "kbroker.brokerPod" -}}
{{- $name := include "kbroker.fullname" . }}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $secrets := dict }}
{{- with $plan.usersSecret }}{{ $_ := set $secrets "users" . }}{{ end }}
{{- with $plan.sasl.oauthbearer.jwksSecret }}{{ $_ := set $secrets "jwks" . }}{{ end }}
{{- $readsApi := or $plan.readsNode $plan.readsService }}
{{- $prepares := or $plan.external $plan.signer $readsApi -}}
spec:
  {{- include "kbroker.pod" (list . "broker") | nindent 2 }}
  serviceAccountName: {{ include "kbroker.serviceAccount" . | quote }}
  terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
  {{- if $prepares }}
  initContainers:
    - name: prepare
      {{- include "kbroker.container" . | nindent 6 }}
      {{- include "kbroker.script" (list "prepare") | nindent 6 }}
      env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
      resources: {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - {name: chart, mountPath: /mnt/chart, readOnly: true}
        - {name: pod, mountPath: /mnt/pod}
        {{- if $readsApi }}
        - {name: account, mountPath: /mnt/account, readOnly: true}
        {{- end }}
        {{- if $plan.signer }}
        - {name: authority, mountPath: /mnt/authority, readOnly: true}
        {{- end }}
        {{- with $plan.listeners.external }}
        - {name: data, mountPath: /var/lib/kafka/data, readOnly: true}
        {{- if .secret }}
        - {name: {{ .volume }}, mountPath: /mnt/external, readOnly: true}
        {{- end }}
        {{- end }}
  {{- end }}
  containers:
    - name: kbroker
      {{- include "kbroker.container" . | nindent 6 }}
      command: [sh, /mnt/shared/config/start.sh]
      {{- with (.Values.bucket).existingSecret }}
      envFrom: [{secretRef: {name: {{ quote . }}}}]
      {{- end }}
      env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_DOMAIN, value: {{ include "kbroker.podDomain" . }}}
        - {name: CLUSTER_ID, value: ""}  # a random id for a new volume
        - {name: KBROKER_LOG, value: {{ .Values.logging.format }}}
        - {name: KBROKER_LOG_LEVEL, value: {{ .Values.logging.level }}}
        {{- range $option, $value := include "kbroker.options" . | fromYaml }}
        - {name: KAFKA_{{ upper $option | replace "." "_" }}, value: {{ replace `\` `\\` $value | quote }}}
        {{- end }}
        {{- with .Values.extraEnvVars }}{{ toYaml . | nindent 8 }}{{ end }}
      ports:
        {{- range $listener, $_ := $plan.ports }}
        - {name: {{ $listener }}, containerPort: {{ .port }}}
        {{- end }}
        - {name: admin, containerPort: 9404}
      {{- /* A restore takes as long as its data needs. */}}
      {{- $started := empty (.Values.bucket).restoreFrom | ternary "/readyz" "/livez" }}
      {{- range $probe, $path := dict "startupProbe" $started "readinessProbe" "/readyz" "livenessProbe" "/livez" }}
      {{- with get $.Values $probe }}
      {{ $probe }}:
        httpGet: {path: {{ $path }}, port: admin}
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      lifecycle:
        preStop:
          exec:
            command: [sh, -c, "wget -Y off -q -O- --post-data= http://127.0.0.1:9404/drain && sleep {{ int .Values.drainSeconds }}"]
      resources: {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/kafka/data}
        - {name: chart, mountPath: /mnt/shared/config, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        {{- if $prepares }}
        - {name: pod, mountPath: /mnt/pod, readOnly: true}
        {{- end }}
        {{- range $volume, $_ := $plan.keystores }}
        - {name: {{ $volume }}, mountPath: /mnt/{{ $volume }}, readOnly: true}
        {{- end }}
        {{- if $plan.clientAuthority }}
        - {name: client-authority, mountPath: /mnt/client-authority, readOnly: true}
        {{- end }}
        {{- range $volume, $secret := $secrets }}
        - {name: {{ $volume }}, mountPath: /mnt/{{ $volume }}, readOnly: true}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
    {{- with .Values.sidecars }}{{ toYaml . | nindent 4 }}{{ end }}
  volumes:
    - name: chart
      projected:
        sources:
          - configMap: {name: {{ quote $name }}}
          {{- /* The last source of a file wins. The annotation stands in for the options where no hook has run: see configmap.yaml. */}}
          - downwardAPI:
              items: [{path: server.properties, fieldRef: {apiVersion: v1, fieldPath: "metadata.annotations['kbroker/options']"}}]
          - configMap: {name: {{ $name }}-conf-{{ include "kbroker.optionsHash" . }}, optional: true}
    - name: tmp
      emptyDir: {medium: Memory, sizeLimit: 16Mi}
    {{- if $prepares }}
    - name: pod
      emptyDir: {medium: Memory, sizeLimit: 1Mi}
    {{- end }}
    {{- if $readsApi }}
    {{- include "kbroker.accountVolume" . | nindent 4 }}
    {{- end }}
    {{- if $plan.signer }}
    - name: authority
      secret: {secretName: {{ quote $plan.signer }}}
    {{- end }}
    {{- range $volume, $_ := $plan.keystores }}
    - name: {{ $volume }}
      secret:
        secretName: {{ quote . }}
        defaultMode: 288  # 0440
        items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
    {{- end }}
    {{- with $plan.clientAuthority }}
    - name: client-authority
      secret:
        secretName: {{ quote .secret }}
        items: [{key: {{ .key }}, path: ca.crt}]
    {{- end }}
    {{- range $volume, $secret := $secrets }}
    - name: {{ $volume }}
      secret: {secretName: {{ quote $secret }}, defaultMode: 288}  # 0440
    {{- end }}
    {{- if not .Values.persistence.enabled }}
    - name: data
      emptyDir: {}
    {{- end }}
    {{- with .Values.extraVolumes }}{{ toYaml . | nindent 4 }}{{ end }}
metadata:
  labels: {{- include "kbroker.podLabels" (list . "broker") | nindent 4 }}
  annotations:
    checksum/files: {{ include "kbroker.filesChecksum" . | quote }}
    kbroker/options: {{ include "kbroker.properties" . | toJson }}
    kubectl.kubernetes.io/default-container: kbroker
    {{- /* The hook of an older revision checks a rollback only where pods have this annotation. */}}
    kbroker/voters: automatic
    {{- with .Values.podAnnotations }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}

{{- define "kbroker.updateStrategy" -}}
{{- $strategy := .Values.updateStrategy | default dict }}
{{- if eq (toString $strategy.type) "OnDelete" -}}
type: OnDelete
rollingUpdate: null
{{- else -}}
type: RollingUpdate
{{- /* Without a partition, a pod that is deleted during an upgrade returns in its old version. */}}
rollingUpdate: {partition: {{ int ($strategy.rollingUpdate).partition }}}
{{- end }}
{{- end }}
