{{- /* The job that provisions topics, ACLs and quotas, and the files that it shares with the pod of `helm test`. */}}
{{- define "kbroker.provisioningFiles" -}}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $lists := dict }}
{{- range list "topics" "acls" "quotas" }}
  {{- $_ := set $lists . (and $.Values.provisioning.enabled (get $.Values.provisioning .) | default list) }}
{{- end }}
{{- include "kbroker.clientFiles" . }}
{{- include "kbroker.scripts" (list . "notes.py") }}
{{- if or $lists.topics $lists.acls $lists.quotas }}
{{- include "kbroker.scripts" (list . "client.py" "applying.py" "acls.py" "single_commands.py") }}
{{- end }}
{{- /* With confirmUpgrade in this file, a confirmation runs an ordinary job again. */}}
wanted.json: {{ dict
  "name" (include "kbroker.fullname" .)
  "brokers" $plan.brokers
  "bootstrap" (print (include "kbroker.serviceHost" .) ":9092")
  "revokes" $plan.revokes
  "allowsEveryone" $plan.auth.allowEveryoneIfNoAclFound
  "confirmUpgrade" .Values.confirmUpgrade
  | merge $lists | toJson | quote }}
{{- end }}

{{- define "kbroker.provisioningPod" -}}
metadata:
  {{- include "kbroker.jobMetadata" (list . "client") | nindent 2 }}
spec:
  {{- $name := include "kbroker.fullname" . }}
  {{- $account := and .Values.rbac.create (print $name "-provisioning") }}
  {{- include "kbroker.clientPod" (dict "root" . "name" "provision" "command" "client" "files" (print $name "-client") "account" $account) | nindent 2 }}
{{- end }}

{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- $provisioning := .Values.provisioning }}
{{- $files := include "kbroker.provisioningFiles" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kbroker.metadata" (list . "-client") | nindent 2 }}
data:
  {{- $files | nindent 2 }}
  {{- include "kbroker.testFiles" . | nindent 2 }}
{{- if $plan.provisions }}
{{- if .Values.rbac.create }}
{{- $name := include "kbroker.fullname" . }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "kbroker.metadata" (list . "-provisioning") | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "kbroker.metadata" (list . "-provisioning") | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [configmaps], verbs: [get, patch], resourceNames: [{{ quote $name }}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "kbroker.metadata" (list . "-provisioning") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-provisioning}
subjects: [{kind: ServiceAccount, name: {{ $name }}-provisioning, namespace: {{ quote .Release.Namespace }}}]
{{- end }}
{{- $pod := include "kbroker.patched" (list . "provisioning" (include "kbroker.provisioningPod" .)) }}
---
apiVersion: batch/v1
kind: Job
{{- if dig "useHelmHooks" true $provisioning }}
metadata:
  {{- include "kbroker.hookMetadata" (list . "-provisioning" (list "post-install" "post-upgrade") 0) | nindent 2 }}
spec:
  activeDeadlineSeconds: {{ int $plan.deadlineSeconds }}
  {{- /* Without --wait, the same upgrade may restart a broker in the middle of the job. */}}
  backoffLimit: 1
  {{- include "kbroker.survivesEviction" $pod }}
{{- else }}
metadata:
  {{- /* A job cannot change and runs once, so other work needs another name. */}}
  {{- include "kbroker.metadata" (list . (print "-topics-" (print $files $pod | sha256sum | trunc 7))) | nindent 2 }}
spec:
  backoffLimit: 6
{{- end }}
  template:
    {{- $pod | nindent 4 }}
{{- end }}
