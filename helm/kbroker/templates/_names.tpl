{{/* Names and labels. */}}

{{- define "kbroker.name" -}}
{{ .Values.nameOverride | default .Chart.Name }}
{{- end }}

{{- define "kbroker.fullname" -}}
{{- if not .Values._fullname }}{{ $_ := set .Values "_fullname" (include "kbroker.chooseFullname" .) }}{{ end }}
{{- .Values._fullname }}
{{- end }}

{{/*
A DNS label that begins with a letter. 48 characters leave room for suffixes such as -10-external within a label's 63.
Where the cut would drop what tells two releases or two aliases apart, the name ends with a hash.
*/}}
{{- define "kbroker.chooseFullname" -}}
{{- $name := include "kbroker.name" . }}
{{- $full := .Values.fullnameOverride | default (contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name)) }}
{{- $valid := regexReplaceAll "[^a-z0-9-]" (lower $full) "-" }}
{{- if not (regexMatch "^[a-z]" $valid) }}{{ $valid = print "k" $valid }}{{ end }}
{{- $short := trunc 48 $valid | trimAll "-" }}
{{- if and (gt (len $valid) 48) (or (gt (len .Release.Name) 48) (ne $name "kbroker") (ne $valid $full)) }}
  {{- /* Earlier charts only cut. A release that has such objects, or has left such volumes, keeps their name. */}}
  {{- $earlier := or (lookup "v1" "ConfigMap" .Release.Namespace $short) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $short)) }}
  {{- $labels := dig "metadata" "labels" dict $earlier }}
  {{- if not (and (eq (get $labels "app.kubernetes.io/instance") .Release.Name) (eq (get $labels "app.kubernetes.io/name") $name)) }}
    {{- $short = printf "%s-%s" (trunc 39 $valid | trimAll "-") (sha256sum $full | trunc 8) }}
  {{- end }}
{{- end }}
{{- $short }}
{{- end }}

{{/* The name that earlier charts gave this release's objects. Empty if it is today's, or one that Kubernetes refuses. */}}
{{- define "kbroker.olderFullname" -}}
{{- $name := include "kbroker.name" . }}
{{- $full := contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name) }}
{{- $older := .Values.fullnameOverride | default $full | replace "." "-" | trunc 48 | trimSuffix "-" }}
{{- if and (ne $older (include "kbroker.fullname" .)) (regexMatch "^[a-z][a-z0-9-]*$" $older) }}{{ $older }}{{ end }}
{{- end }}

{{- define "kbroker.serviceHost" -}}
{{ include "kbroker.fullname" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kbroker.podDomain" -}}
{{ include "kbroker.fullname" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kbroker.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (.Values.serviceAccount.create | ternary (include "kbroker.fullname" .) "default") }}
{{- end }}

{{/* Takes (list ROOT COMPONENT). Kubernetes refuses to change the selector of an installed StatefulSet. */}}
{{- define "kbroker.selector" -}}
app.kubernetes.io/name: {{ include "kbroker.name" (first .) | quote }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes (list ROOT COMPONENT). Pods carry no chart version, so a new version alone restarts nothing. */}}
{{- define "kbroker.podLabels" -}}
{{- $values := (first .).Values }}
{{- merge (include "kbroker.selector" . | fromYaml) ($values.podLabels | default dict) ($values.commonLabels | default dict) | toYaml }}
{{- end }}

{{/* Takes (list ROOT SUFFIX), and optionally further LABELS, and then ANNOTATIONS. */}}
{{- define "kbroker.metadata" -}}
{{- $root := first . }}
{{- $more := concat (slice . 2) (list dict dict) -}}
name: {{ print (include "kbroker.fullname" $root) (index . 1) | quote }}
namespace: {{ $root.Release.Namespace | quote }}
{{ include "kbroker.marks" (list $root (index $more 0) (index $more 1)) }}
{{- end }}

{{/* Takes (list ROOT LABELS ANNOTATIONS): those of an object, with the ones that all objects have. */}}
{{- define "kbroker.marks" -}}
{{- $root := first . -}}
labels:
  {{- merge (include "kbroker.labels" $root | fromYaml) (index . 1 | default dict) | toYaml | nindent 2 }}
{{- with merge (dict) (last . | default dict) ($root.Values.commonAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "kbroker.labels" -}}
{{- $own := dict
  "app.kubernetes.io/name" (include "kbroker.name" .)
  "app.kubernetes.io/instance" .Release.Name
  "app.kubernetes.io/version" .Chart.AppVersion
  "app.kubernetes.io/managed-by" .Release.Service
  "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_") }}
{{- merge $own (.Values.commonLabels | default dict) | toYaml }}
{{- end }}

{{/* A scalar as text. Helm reads numbers as floats, and would print 86400000 as 8.64e+07. */}}
{{- define "kbroker.text" -}}
{{ kindIs "string" . | ternary . (toJson .) }}
{{- end }}
