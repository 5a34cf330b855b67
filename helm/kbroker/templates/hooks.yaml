{{- /* The jobs around a change of the release, and what they need: see preflight.py, balance.py and acls.py in scripts. */}}
{{- /* Takes (list ROOT SUFFIX EVENTS WEIGHT). */}}
{{- define "kbroker.hookMetadata" -}}
{{- $hook := dict "helm.sh/hook" (index . 2 | join ",") "helm.sh/hook-weight" (last . | toString) "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- if not (hasPrefix "-hooks" (index . 1)) }}{{ $_ := set $hook "helm.sh/hook-output-log-policy" "hook-failed" }}{{ end }}
{{- include "kbroker.metadata" (list (first .) (index . 1) dict $hook) }}
{{- end }}

{{- /* Takes a hook's pod template. Kubernetes would count an eviction as a failure, and allows this rule only with Never. */}}
{{- define "kbroker.survivesEviction" -}}
{{- if eq "Never" (toString (fromYaml .).spec.restartPolicy) }}
  podFailurePolicy:
    rules: [{action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}]
{{- end }}
{{- end }}

{{- if .Values.rbac.create }}
{{- $name := include "kbroker.fullname" . }}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $own := print $name "-hooks" }}
{{- $secrets := list $plan.secrets.authority $plan.secrets.client $plan.secrets.users $plan.secrets.console | compact }}
{{- $olderName := .Values.persistence.enabled | ternary (include "kbroker.olderFullname" .) "" }}

{{- $jobs := dict "preflight" (list "pre-upgrade" "pre-rollback" "pre-install") }}
{{- if not $plan.maintenance }}
  {{- $_ := set $jobs "balance" (list (and $plan.unsettled "post-upgrade") "post-rollback" | compact) }}
{{- end }}
{{- if $plan.revokes }}
  {{- $_ := set $jobs "acls" (list (and (not $plan.provisions) "post-upgrade") "post-rollback" | compact) }}
{{- end }}
{{- $events := concat $jobs.preflight ($jobs.balance | default list) ($jobs.acls | default list) | uniq }}

{{- $selector := list }}
{{- range $label, $value := include "kbroker.selector" (list . "broker") | fromYaml }}
  {{- $selector = append $selector (print $label "=" $value) }}
{{- end }}
{{- $strategy := include "kbroker.updateStrategy" . | fromYaml }}
{{- $fixedTopics := list }}
{{- range .Values.provisioning.topics }}
  {{- if .replicationFactor }}{{ $fixedTopics = append $fixedTopics .name }}{{ end }}
{{- end }}
{{- $configured := list }}
{{- range and $plan.provisions .Values.provisioning.topics | default list }}
  {{- if .config }}{{ $configured = append $configured (pick . "name" "config") }}{{ end }}
{{- end }}
{{- $template := include "kbroker.brokerTemplate" . }}
{{- /* The hash keeps the mark of a refused rollback from matching a revision of a later release with this name. */}}
{{- $revision := printf "%d-%s" .Release.Revision (sha256sum $template | trunc 16) }}
{{- $resizing := .Values.resizing | default dict }}
{{- $inputs := include "kbroker.brokerInputs" . | fromYaml }}
{{- $waitSeconds := dig "waitSeconds" 120 $resizing }}
{{- /* An emptying takes as long as its data needs. */}}
{{- $longer := dict "preflight" (lt (int $plan.brokers) (int $plan.installed.brokers) | ternary 86400 0) "balance" $waitSeconds }}
{{- /* With these, Helm takes a secret over in an upgrade that renders it. */}}
{{- $owner := dict "meta.helm.sh/release-name" .Release.Name "meta.helm.sh/release-namespace" .Release.Namespace }}
{{- $owner = merge $owner (.Values.commonAnnotations | default dict) }}
{{- /* Helm renders nothing for a rollback, so this mark tells the preflight job that it precedes one. */}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kbroker.hookMetadata" (list . "-hooks-rollback" (list "pre-rollback") -2) | nindent 2 }}
data:
  revision: {{ quote $revision }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kbroker.hookMetadata" (list . "-hooks" $events -2) | nindent 2 }}
data:
  {{- include "kbroker.clientFiles" . | nindent 2 }}
  {{- include "kbroker.scripts" (list . "preflight.py" "options.py" "protections.py" "stored_acls.py" "start.sh" "notes.py" "rollout.py" "versions.py" "credentials.py" "signing.py" "balance.py") | nindent 2 }}
  {{- if or $configured $plan.auth.authorization }}
  {{- include "kbroker.scripts" (list . "applying.py" "acls.py") | nindent 2 }}
  {{- end }}
  {{- include "kbroker.founding" . | nindent 2 }}
  server.properties: {{ include "kbroker.properties" . | toJson }}
  wanted.json: {{ dict
    "name" $name
    "olderName" $olderName
    "release" .Release.Name
    "namespace" .Release.Namespace
    "bootstrap" (print (include "kbroker.serviceHost" .) ":9092")
    "selector" (join "," $selector)
    "brokers" $plan.brokers
    "voters" $plan.voters
    "links" $plan.links
    "replicas" (dig "default.replication.factor" 3 (.Values.overrideConfiguration | default dict) | int)
    "fixedTopics" $fixedTopics
    "separatesFirstThree" (and (eq (toString .Values.zoneSpreadPreset) "hard") (empty .Values.topologySpreadConstraints))
    "maintenance" $plan.maintenance
    "confirm" ((.Values.maintenance).confirm | default "")
    "confirmUpgrade" .Values.confirmUpgrade
    "revision" $revision
    "network" $plan.network
    "topics" $configured
    "authorization" $plan.auth.authorization
    "acls" (and $plan.revokes .Values.provisioning.acls | default list)
    "allowsEveryone" $plan.auth.allowEveryoneIfNoAclFound
    "image" (first (fromYaml $template).spec.containers).image
    "template" (sha256sum $template)
    "sources" $inputs.sources
    "unseen" $inputs.unseen
    "restore" (dict "URL" (.Values.bucket).restoreFrom "AT" (.Values.bucket).restoreAt)
    "replacesFrom" (or $plan.maintenance (eq $strategy.type "OnDelete") | ternary $plan.brokers ($strategy.rollingUpdate).partition)
    "force" (.Values.forceUpgrade | default false)
    "balance" (dig "balance" true $resizing)
    "waitSeconds" $waitSeconds
    "secrets" (set $plan.secrets "metadata" (dict "labels" (include "kbroker.labels" . | fromYaml) "annotations" $owner))
    | toJson | quote }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "kbroker.hookMetadata" (list . "-hooks" $events -2) | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "kbroker.hookMetadata" (list . "-hooks" $events -2) | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [""], resources: [configmaps], verbs: [get, patch], resourceNames: [{{ quote $name }}]}
  - {apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [{{ $name }}-client, {{ $own }}-rollback]}
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ quote $name }}]}
  {{- if $olderName }}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list]}
  {{- end }}
  {{- with $secrets }}
  - {apiGroups: [""], resources: [secrets], verbs: [get, patch], resourceNames: {{ toJson . }}}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "kbroker.hookMetadata" (list . "-hooks" $events -1) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $own }}}
subjects: [{kind: ServiceAccount, name: {{ $own }}, namespace: {{ quote .Release.Namespace }}}]
{{- range $job, $when := $jobs }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* The balance follows the provisioning, whose weight is 0. */}}
  {{- include "kbroker.hookMetadata" (list $ (print "-" $job) $when 1) | nindent 2 }}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: {{ add $plan.deadlineSeconds (get $longer $job | default 0) }}
  template:
    {{- /* A mesh's sidecar would keep the job, and with it every upgrade, from ending. */}}
    {{- $noSidecar := dict "annotations" (dict "sidecar.istio.io/inject" "false" "linkerd.io/inject" "disabled") }}
    {{- $provisions := eq $job "acls" }}
    {{- $spec := include "kbroker.clientPod" (dict "root" $ "name" ($provisions | ternary "provision" $job) "command" $job "files" $own "account" $own "early" true) | fromYaml }}
    {{- if eq $job "preflight" }}
      {{- $container := first $spec.containers }}
      {{- range list "env" "envFrom" "volumeMounts" }}
        {{- $_ := set $container . (concat (get $container . | default list) (get $inputs .)) }}
      {{- end }}
      {{- $_ := set $spec "volumes" (concat $spec.volumes $inputs.volumes) }}
    {{- end }}
    {{- $pod := dict "metadata" (merge (include "kbroker.jobMetadata" (list $ "client") | fromYaml) $noSidecar) "spec" $spec }}
    {{- $pod = include "kbroker.patched" (list $ ($provisions | ternary "provisioning" $job) (toYaml $pod)) }}
    {{- $pod | nindent 4 }}
  {{- include "kbroker.survivesEviction" $pod }}
{{- end }}
{{- end }}
