{{- $name := include "kbroker.fullname" . }}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $selector := include "kbroker.selector" (list . "broker") | fromYaml }}
{{- $secrets := dict }}
{{- with $plan.usersSecret }}{{ $_ := set $secrets "users" . }}{{ end }}
{{- with $plan.sasl.oauthbearer.jwksSecret }}{{ $_ := set $secrets "jwks" . }}{{ end }}
{{- $readsApi := or $plan.readsNode $plan.readsService }}
{{- $prepares := or $plan.external $plan.signer $readsApi -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "kbroker.metadata" (list . "") | nindent 2 }}
spec:
  replicas: {{ $plan.brokers }}
  serviceName: {{ $name }}-headless
  {{- /* Immutable. Brokers of a quorum become ready only together, and a corrected upgrade must replace a pod that is not ready. */}}
  podManagementPolicy: Parallel
  {{- /* Without a partition, a pod that is deleted during an upgrade returns in its old version. */}}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- include "kbroker.podLabels" (list . "broker") | nindent 8 }}
      annotations:
        checksum/files: {{ include "kbroker.files" . | sha256sum | quote }}
        kubectl.kubernetes.io/default-container: kbroker
        {{- if $plan.links }}
        kbroker/voters: {{ quote $plan.voters }}
        {{- end }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "kbroker.pod" . | nindent 6 }}
      serviceAccountName: {{ include "kbroker.serviceAccount" . | quote }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- $affinity := deepCopy (.Values.affinity | default dict) }}
      {{- if and .Values.podAntiAffinityPreset (not $affinity.podAntiAffinity) }}
        {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $selector) }}
        {{- $hard := dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) }}
        {{- $soft := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)) }}
        {{- $_ := set $affinity "podAntiAffinity" (eq .Values.podAntiAffinityPreset "hard" | ternary $hard $soft) }}
      {{- end }}
      affinity: {{- toYaml $affinity | nindent 8 }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        - maxSkew: 1
          topologyKey: {{ quote .Values.brokerRackAwareness.topologyKey }}
          {{- if eq (toString .Values.zoneSpreadPreset) "hard" }}
          whenUnsatisfiable: DoNotSchedule
          {{- /* Else zones that have no node yet would not count, and an autoscaler would add none there. */}}
          minDomains: 3
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels: {{- toYaml $selector | nindent 14 }}
        {{- end }}
      {{- if $prepares }}
      initContainers:
        - name: prepare
          {{- include "kbroker.container" . | nindent 10 }}
          command: [python3, /mnt/chart/prepare.py]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: chart, mountPath: /mnt/chart, readOnly: true}
            - {name: pod, mountPath: /mnt/pod}
            {{- if $readsApi }}
            - {name: account, mountPath: /mnt/account, readOnly: true}
            {{- end }}
            {{- if $plan.signer }}
            - {name: authority, mountPath: /mnt/authority, readOnly: true}
            {{- end }}
      {{- end }}
      containers:
        - name: kbroker
          {{- include "kbroker.container" . | nindent 10 }}
          command: [sh, /mnt/shared/config/start.sh]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_DOMAIN, value: {{ include "kbroker.podDomain" . }}}
            - {name: CLUSTER_ID, value: ""}  # a random id for a new volume
            - {name: KBROKER_LOG, value: {{ .Values.logging.format }}}
            - {name: KBROKER_LOG_LEVEL, value: {{ .Values.logging.level }}}
            {{- range $option, $value := include "kbroker.options" . | fromYaml }}
            - {name: KAFKA_{{ upper $option | replace "." "_" }}, value: {{ replace `\` `\\` $value | quote }}}
            {{- end }}
            {{- with .Values.extraEnvVars }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            {{- range $listener, $_ := $plan.ports }}
            - {name: {{ $listener }}, containerPort: {{ .port }}}
            {{- end }}
            - {name: admin, containerPort: 9404}
          {{- range $probe, $path := dict "startupProbe" "/readyz" "readinessProbe" "/readyz" "livenessProbe" "/livez" }}
          {{- with get $.Values $probe }}
          {{ $probe }}:
            httpGet: {path: {{ $path }}, port: admin}
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- end }}
          lifecycle:
            preStop:
              exec:
                command: [sh, -c, "wget -Y off -q -O- --post-data= http://127.0.0.1:9404/drain && sleep {{ int .Values.drainSeconds }}"]
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kafka/data}
            - {name: chart, mountPath: /mnt/shared/config, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if $prepares }}
            - {name: pod, mountPath: /mnt/pod, readOnly: true}
            {{- end }}
            {{- if $plan.brokerSecret }}
            - {name: tls, mountPath: /mnt/tls, readOnly: true}
            {{- end }}
            {{- if $plan.clientAuthority }}
            - {name: client-authority, mountPath: /mnt/client-authority, readOnly: true}
            {{- end }}
            {{- range $volume, $secret := $secrets }}
            - {name: {{ $volume }}, mountPath: /mnt/{{ $volume }}, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: chart
          configMap: {name: {{ quote $name }}}
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 16Mi}
        {{- if $prepares }}
        - name: pod
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        {{- end }}
        {{- if $readsApi }}
        {{- include "kbroker.accountVolume" . | nindent 8 }}
        {{- end }}
        {{- if $plan.signer }}
        - name: authority
          secret: {secretName: {{ quote $plan.signer }}}
        {{- end }}
        {{- with $plan.brokerSecret }}
        - name: tls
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
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  {{- with .Values.persistence }}
  {{- if .enabled }}
  {{- /* Immutable, so it carries no label that changes with a version. */}}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with .annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: {{ toJson .accessModes }}
        {{- with coalesce .storageClass ($.Values.global).storageClass ($.Values.global).defaultStorageClass }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ .size }}}
  {{- end }}
  {{- end }}
